//! The logs of tasks on a real cluster are whole.

use crossbeam::channel::unbounded;

use crate::harness::{Cluster, wait_for};

fn gridctl(cluster: &Cluster, line: &[&str]) -> String {
    let (code, out, errors) = cluster.gridctl(line);
    assert_eq!(code, 0, "{errors}");
    out
}

fn numbers(word: &str, range: std::ops::RangeInclusive<u32>) -> Vec<String> {
    range.map(|number| format!("{word} {number}")).collect()
}

/// Returns the lines that the script has printed, without the names of their tasks.
fn printed(log: &str) -> Vec<&str> {
    let lines = log.lines().map(|line| line.split_once(" | ").map_or(line, |(_, text)| text));
    lines.filter(|line| !line.starts_with("[raftgrid: the task starts again")).collect()
}

#[test]
fn each_line_of_each_attempt_comes_once_through_the_loss_of_a_worker_and_the_leader() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.start_worker("first");
    let script = "if [ $RAFTGRID_ATTEMPT = 1 ]; then seq -f 'first %.0f' 200000; sleep 1; \
                  echo last words; sleep 600; else seq -f 'again %.0f' 300000; fi";
    let job = ["job", "submit", "--name", "talk", "--type", "command", "--", "sh", "-c", script];
    gridctl(&cluster, &job);
    let client = cluster.client();
    let task_id = wait_for("its task", || client.get_job("talk").ok()?.tasks.pop()).task_id;
    let (chunks, received) = unbounded();
    let follower = std::thread::spawn(move || {
        client.stream_logs(&task_id, None, 0, true, &mut |chunk| {
            chunks.send(chunk.data.clone()).expect("open")
        })
    });
    let mut followed = Vec::new();
    while !followed.ends_with(b"last words\n") {
        followed.extend(received.recv().expect("the log goes on"));
    }

    cluster.worker("first").kill();
    // One of them serves the follower.
    for at in 0..3 {
        cluster.kill(at);
        cluster.start_replica(at);
        cluster.wait_caught_up(at);
    }
    cluster.kill(cluster.leader());
    cluster.start_worker("second");
    followed.extend(received.iter().flatten());
    follower.join().expect("it doesn't panic").expect("it ends with the task");

    let first = [numbers("first", 1..=200_000), vec!["last words".to_owned()]].concat();
    let all = [first.clone(), numbers("again", 1..=300_000)].concat();
    assert!(printed(&String::from_utf8_lossy(&followed)) == all);
    let logs = |flags: &[&str]| gridctl(&cluster, &[&["logs", "talk"], flags].concat());
    assert!(printed(&logs(&[])) == all);
    assert!(printed(&logs(&["--attempt", "1"])) == first);
    assert_eq!(printed(&logs(&["-f", "--tail", "20"])), numbers("again", 299_981..=300_000));
    assert!(printed(&logs(&["--tail", "300003"])) == all[199_999..]);
}

#[test]
fn a_rank_can_be_chosen() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.start_worker("a");
    cluster.start_worker("b");
    let job = ["job", "submit", "--name", "gang", "--type", "command", "--set"];
    let rest = ["gang.min=2", "--", "sh", "-c", "echo I am $RANK"];
    gridctl(&cluster, &[job.as_slice(), &rest].concat());
    assert_eq!(printed(&gridctl(&cluster, &["logs", "gang", "--rank", "1"])), ["I am 1"]);
}
