//! Queues, gangs, explanations and maintenance with the real binaries on a dev cluster.

use serde_json::Value;

use crate::harness::{Dev, wait_for};

impl Dev {
    fn submit(&self, id: &str, seconds: u32, flags: &str) {
        let data = format!("{{\"argv\":[\"sleep\",\"{seconds}\"]}}");
        self.json(&format!(
            "task run -d --max-retries 3 --type command --data {data} --id {id}{flags}"
        ));
    }

    fn phase(&self, id: &str) -> String {
        self.json(&format!("task describe {id}"))["phase"].as_str().expect("a phase").to_owned()
    }
}

#[test]
fn why_explains_a_pending_gang_which_runs_whole_when_there_is_room() {
    let dev = Dev::up(3, 2);
    wait_for("both workers", || dev.json("node ls").as_array().map(Vec::len) == Some(2));
    let nodes = dev.ok("node ls").to_lowercase();
    assert_eq!(nodes.split_whitespace().take(2).collect::<Vec<_>>(), ["node", "status"]);
    dev.submit("long", 1000, "");
    wait_for("the task runs", || dev.phase("long") == "active");
    dev.submit("gang", 0, " --gang 4");
    let why = dev.json("task describe gang/member-2");
    assert_eq!(
        (why["gang_members"].as_u64(), why["gang_fit"].as_u64()),
        (Some(4), Some(3)),
        "{why}"
    );
    assert_eq!(why["position"].as_u64(), Some(1), "{why}");
    dev.show("task describe gang/member-2");
    // Later tasks must not take the slots that are reserved for the gang.
    dev.submit("small", 0, "");
    dev.show("task describe small");
    assert_eq!(dev.phase("gang/member-0"), "queued");
    dev.json("task cancel long");
    wait_for("the gang's job is done", || dev.json("job describe gang")["phase"] == "completed");
    wait_for("the task behind the gang", || dev.phase("small") == "completed");
    for member in 0..4 {
        assert_eq!(
            dev.json(&format!("task describe gang/member-{member}"))["attempt"].as_u64(),
            Some(1)
        );
    }
    dev.check_transcript("gang");
}

#[test]
fn quotas_constraints_preemption_and_maintenance_are_told_and_held() {
    let dev = Dev::up(1, 1);
    dev.ok("queue put batch --weight 2 --max-running 1");
    wait_for("the worker", || dev.json("node ls").as_array().map(Vec::len) == Some(1));
    // The cluster says that no node can ever run a task: at the submission with --fail-fast, and
    // otherwise in `task describe`.
    dev.show("task run -d --type command --data {\"argv\":[\"true\"]} --slots 9 --fail-fast");
    dev.submit("wide", 0, " --slots 9");
    assert_eq!(dev.json("task describe wide")["never"], Value::Bool(true));
    dev.submit("elsewhere", 0, " --require region=mars|moon");
    dev.show("task describe elsewhere");

    dev.submit("first", 1000, " --queue batch --preemptible");
    dev.submit("second", 1000, " --queue batch --preemptible");
    wait_for("one of the queue runs", || dev.phase("first") == "active");
    dev.show("task describe second");
    let queues = dev.json("queue ls");
    assert_eq!(
        (queues[0]["running"].as_u64(), queues[0]["tasks"].as_u64()),
        (Some(1), Some(2)),
        "{queues}"
    );
    assert_eq!(dev.json("task ls --queue batch").as_array().map(Vec::len), Some(2));
    dev.show("queue rm batch");

    // A task with a higher priority preempts a preemptible task of the same queue.
    dev.json("queue put batch --weight 2 --max-running 2");
    wait_for("both run", || dev.phase("second") == "active");
    dev.json("queue put batch --weight 2");
    dev.submit("urgent", 0, " --queue batch --priority 90");
    wait_for("it ran", || dev.phase("urgent") == "completed");
    let attempts: u64 = ["first", "second"]
        .iter()
        .map(|id| {
            wait_for("the victim runs again", || dev.phase(id) == "active");
            dev.json(&format!("task describe {id}"))["attempt"].as_u64().expect("a number")
        })
        .sum();
    assert_eq!(attempts, 3, "one of them ran twice");

    // A maintenance returns the running tasks to the queue, and ends by itself.
    dev.json("node drain worker-1 --for 3s");
    wait_for("the tasks are queued again", || {
        dev.phase("first") == "queued" && dev.phase("second") == "queued"
    });
    wait_for("the end of the maintenance", || dev.json("node ls")[0]["eligibility"] == "eligible");
    wait_for("they run again", || {
        dev.phase("first") == "active" && dev.phase("second") == "active"
    });
    dev.check_transcript("placement");
}
