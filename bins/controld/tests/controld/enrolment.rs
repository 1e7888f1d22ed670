//! Workers that join with an invitation, the tokens of their tasks, and a user for tasks.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use raftgrid_client::{AccessFile, Client, ClientConfig, ClientError, Upload};
use raftgrid_proto::v1::{
    AccessRole, JobPhase, JobSpec, SubmitTaskRequest, Task, TaskStatus, TrainSpec,
};

use crate::harness::{
    Child, Cluster, Signal, WAIT_TIMEOUT, checkout, program, python, spawn, wait_for,
};
use crate::workers::worker_file;

const HOUR_MS: u64 = 3_600_000;

/// One replica, its admin, and a user of the group `vision`.
struct Site {
    cluster: Cluster,
    admin: Client,
    anna: Client,
}

fn client_of(file: &AccessFile) -> Client {
    let config =
        ClientConfig { timeout: WAIT_TIMEOUT, ..file.client_config().expect("it has its token") };
    Client::new(config).expect("endpoints are well-formed")
}

impl Site {
    fn start(flags: &[&str]) -> Self {
        let cluster = Cluster::prepare(1, flags);
        cluster.start_replica(0);
        let file = cluster.data_dir(0).join("admin.json");
        let admin = client_of(&wait_for("the admin's file", || AccessFile::read(&file).ok()));
        let (token, _) =
            admin.add_user("vision/anna", AccessRole::ROLE_SUBMITTER, 0).expect("an admin may");
        Self { cluster, anna: admin.with_token(token), admin }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir.path().join(name)
    }

    /// Writes `join.json` with an invitation for one worker.
    fn invite(&self) {
        let (token, _) = self.admin.invite(1, HOUR_MS, &[]).expect("an admin may");
        let file = AccessFile {
            endpoints: self.cluster.endpoints(),
            token: Some(token),
            ..AccessFile::default()
        };
        fs::write(self.path("join.json"), file.to_json()).expect("writable");
    }

    /// Starts the worker with the directory `name`.
    fn worker(&self, name: &str, flags: &[&str]) -> Child {
        let mut command = Command::new(program("workerd"));
        command
            .args(["--node-id", name, "--dir", name, "--preset", "local", "--http-addr", "off"])
            .args(flags);
        command
            .current_dir(self.cluster.dir.path())
            .env("RAFTGRID_ACCESS", "of-the-worker")
            .env("VAULT_TOKEN", "x");
        spawn(&mut command, &self.path(&format!("{name}.log")))
    }

    /// Waits until the worker has failed, and returns its last line.
    fn last_words(&self, name: &str, worker: &mut Child) -> String {
        assert_eq!(wait_for("the worker's end", || worker.exit_status()).code(), Some(1));
        let log = fs::read_to_string(self.path(&format!("{name}.log"))).expect("it has a log");
        assert!(!log.contains("rgn_") && !log.contains("rgj_"), "{log}");
        log.lines().rfind(|line| line.starts_with("workerd: ")).expect("it says why").to_owned()
    }

    fn worker_token_id(&self, name: &str) -> String {
        let identity =
            AccessFile::read(&self.path(name).join("identity.json")).expect("it is stored");
        identity.token.expect("it has a token").id()
    }

    fn submit(&self, id: &str, line: &str, outputs: &[&str]) {
        Self::submit_as(&self.anna, id, line, outputs);
    }

    fn submit_as(user: &Client, id: &str, line: &str, outputs: &[&str]) {
        let mut request = SubmitTaskRequest::new();
        request.set_task_id(id.to_owned());
        request.set_task_type("command".to_owned());
        request.set_task_data(
            serde_json::json!({"argv": ["sh", "-c", line]}).to_string().into_bytes(),
        );
        request.mut_spec().set_outputs(outputs.iter().map(|name| (*name).to_owned()).collect());
        user.submit_task(request).expect("a submitter may");
    }

    fn completed(&self, id: &str) -> Task {
        Self::completed_for(&self.anna, id)
    }

    fn ended_for(user: &Client, id: &str) -> Task {
        let has_ended =
            |task: &Task| matches!(task.get_status(), TaskStatus::COMPLETED | TaskStatus::FAILED);
        wait_for("the task's end", || user.get_task(id).ok().filter(has_ended))
    }

    fn completed_for(user: &Client, id: &str) -> Task {
        let task = Self::ended_for(user, id);
        assert_eq!(task.get_status(), TaskStatus::COMPLETED, "{task:?}");
        task
    }

    fn run(&self, id: &str, line: &str, outputs: &[&str]) -> Task {
        self.submit(id, line, outputs);
        self.completed(id)
    }

    /// Waits until a task has written a line into this file.
    fn line_in(&self, name: &str) -> String {
        let text = wait_for("a line", || {
            fs::read_to_string(self.path(name)).ok().filter(|text| text.ends_with('\n'))
        });
        text.trim_end().to_owned()
    }

    fn artifact(&self, name: &str) -> Result<String, ClientError> {
        let mut bytes = Vec::new();
        self.anna.get_artifact(name, &mut bytes, &mut |_, _| ())?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn stop(mut process: Child) {
    process.signal(Signal::TERM).expect("it runs");
    assert!(wait_for("its end", || process.exit_status()).success());
}

#[test]
fn a_worker_joins_once_and_then_needs_no_invitation() {
    let site = Site::start(&["--anonymous", "none"]);
    let mut outsider =
        site.worker("outsider", &["--endpoints", &site.cluster.endpoints().join(",")]);
    assert!(site.last_words("outsider", &mut outsider).contains("--join"));
    site.invite();
    let worker = site.worker("w", &["--join", "join.json"]);
    site.run("first", "true", &[]);
    let token_id = site.worker_token_id("w");
    let mut late = site.worker("late", &["--join", "join.json"]);
    assert!(site.last_words("late", &mut late).contains("the invitation is used up"));
    stop(worker);

    let worker = site.worker("w", &["--join", "join.json"]);
    site.run("used-up", "true", &[]);
    stop(worker);
    fs::remove_file(site.path("join.json")).expect("there");
    let _worker = site.worker("w", &[]);
    site.run("no-file", "true", &[]);
    assert_eq!(site.worker_token_id("w"), token_id);
}

#[test]
fn a_worker_stores_its_token_before_it_joins_and_a_signal_ends_its_wait() {
    let site = Site::start(&["--anonymous", "none"]);
    site.invite();
    site.cluster.kill(0);
    let worker = site.worker("w", &["--join", "join.json"]);
    wait_for("the identity", || site.path("w/identity.json").exists().then_some(()));
    stop(worker);
    let _worker = site.worker("w", &["--join", "join.json"]);
    site.cluster.start_replica(0);
    site.run("task", "true", &[]);
}

#[test]
fn a_revoked_worker_kills_its_tasks_and_needs_a_new_invitation() {
    let site = Site::start(&["--anonymous", "none"]);
    site.invite();
    let mut worker = site.worker("w", &["--join", "join.json"]);
    site.submit("long", &format!("echo $$ > {}; exec sleep 600", site.path("pid").display()), &[]);
    let pid = site.line_in("pid");
    let revoked = site.worker_token_id("w");
    site.admin.revoke_token(&revoked).expect("an admin may");
    assert!(site.last_words("w", &mut worker).contains("was revoked"));
    assert!(!PathBuf::from(format!("/proc/{pid}")).exists());
    site.anna.cancel_task("long").expect("it is hers");

    site.last_words("w", &mut site.worker("w", &[]));
    site.invite();
    let _worker = site.worker("w", &["--join", "join.json"]);
    site.run("again", "true", &[]);
    assert_ne!(site.worker_token_id("w"), revoked);
}

#[test]
fn a_task_has_a_token_of_its_group_until_it_ends() {
    let site = Site::start(&["--anonymous", "none"]);
    site.invite();
    let _worker = site.worker("w", &["--join", "join.json"]);
    let told = site.path("told");
    let go = site.path("go");
    let line = format!(
        "echo $RAFTGRID_KEY_PREFIX $RAFTGRID_ACCESS > {}; until [ -e {} ]; do sleep 0.02; done; \
         echo bye | tee out",
        told.display(),
        go.display()
    );
    site.submit("task", &line, &["out"]);
    let told = site.line_in("told");
    let (prefix, file) = told.split_once(' ').expect("both are set");
    let task = client_of(&AccessFile::read(file.as_ref()).expect("an access file"));
    assert_eq!(prefix, "groups/vision/");
    task.kv_put("groups/vision/key", b"1", "").expect("a key of its group");
    assert!(matches!(task.kv_put("key", b"1", ""), Err(ClientError::Denied(_))));
    fs::write(&go, "").expect("writable");
    site.completed("task");
    assert!(matches!(task.kv_put("groups/vision/key", b"2", ""), Err(ClientError::StaleLease(_))));

    assert_eq!(site.artifact("task/outputs/out").expect("it belongs to the group"), "bye\n");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn the_worker_inside_a_replica_joins_and_trains_for_a_group() {
    let python = python();
    let modules = checkout().join("ml-code/src").display().to_string();
    let file = worker_file(&format!("python = '{python}'\npython_path = '{modules}'"));
    let flags = ["--anonymous", "none", "--worker-config", file.to_str().expect("UTF-8")];
    let site = Site::start(&flags);
    let mut tar = Command::new("tar");
    tar.args(["-cf", "-", "line.py"]).current_dir(checkout().join("bins/controld/tests/scripts"));
    let mut bundle = std::io::Cursor::new(tar.output().expect("tar runs").stdout);
    let upload = Upload { kind: "bundle".to_owned(), ..Upload::default() };
    let bundle =
        site.anna.put_artifact(&upload, &mut bundle, &mut |_, _| ()).expect("a submitter may");
    let mut spec = JobSpec::new();
    spec.set_name("line".to_owned());
    spec.set_field_type("train".to_owned());
    spec.set_train(TrainSpec { shards: 2, trainers: 1, rounds: 3, ..TrainSpec::default() });
    spec.set_task_data(br#"{"script":"line.py"}"#.to_vec());
    spec.mut_task().set_bundle_artifact(bundle.artifact_id);
    site.anna.submit_job(spec).expect("a submitter may");
    site.completed("line/trainer-0");
    let job = wait_for("the job's end", || {
        Some(site.anna.get_job("line").ok()?.take_job())
            .filter(|job| job.phase == JobPhase::JOB_COMPLETED)
    });
    assert_eq!(job.accepted, 6);
    site.artifact("line/model@latest").expect("the model belongs to the group");
}

#[test]
fn a_replica_without_a_quorum_stops_although_its_worker_has_not_joined() {
    let mut cluster = Cluster::start(3, &[]);
    (0..3).for_each(|at| cluster.kill(at));
    cluster.replicas[0].flags.extend(["--anonymous", "none", "--with-worker"].map(str::to_owned));
    cluster.start_replica(0);
    wait_for("the identity", || {
        cluster.data_dir(0).join("worker/identity.json").exists().then_some(())
    });
    stop(cluster.take(0).expect("it runs"));
}

#[test]
fn a_task_with_its_own_user_gets_no_secret_of_the_worker() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: it needs root");
        return;
    }
    let site = Site::start(&[]);
    let _worker = site.worker(
        "w",
        &["--task-user", "nobody", "--endpoints", &site.cluster.endpoints().join(",")],
    );
    let line = r#"set -ex
        [ "$USER" = nobody-vision ]; [ "$(id -u)" != 0 ]; [ "$(id -G)" = "$(id -u)" ]
        grep -q 'NoNewPrivs:.1' /proc/self/status
        [ -z "$VAULT_TOKEN" ]
        grep -q rgt_ "$RAFTGRID_ACCESS"
        touch "$HOME/file"
        echo mine > own; echo hello > /dev/stderr; echo "$PWD"
        for secret in ../../identity.json ../../acks.jsonl ../../lock /proc/$PPID/environ; do
            if cat $secret; then exit 64; fi
        done
        for folder in .. ../.. ../../run ../../bundles ../../models \
            ../../venvs ../../homes ../../users; do
            if ls $folder; then exit 64; fi
        done
        ln -s own near"#;
    let first = site.run("first", line, &["near"]);
    assert_eq!(site.artifact("first/outputs/near").expect("a link within the folder"), "mine\n");
    site.submit(
        "thief",
        "ln -s ../../identity.json link; ln -s ../.. up; mkfifo pipe",
        &["link", "up/lock", "pipe"],
    );
    let thief = Site::ended_for(&site.anna, "thief");
    assert!(thief.get_failure_reason().starts_with("output link is not stored"), "{thief:?}");
    for name in ["link", "lock", "pipe"] {
        assert!(
            matches!(
                site.artifact(&format!("thief/outputs/{name}")),
                Err(ClientError::NotFound(_))
            ),
            "{name}"
        );
    }
    let result: serde_json::Value = serde_json::from_str(first.get_result_data()).expect("JSON");
    let folder = result["stdout_tail"].as_str().expect("text").trim();
    assert!(PathBuf::from(folder).join("own").exists());
    site.run("second", &format!("! cat {folder}/own"), &[]);
}

#[test]
fn tasks_of_different_groups_on_one_worker_cannot_reach_each_other() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: it needs root");
        return;
    }
    let site = Site::start(&[]);
    let endpoints = site.cluster.endpoints().join(",");
    let _worker =
        site.worker("w", &["--task-user", "nobody", "--slots", "3", "--endpoints", &endpoints]);
    let user = |principal| {
        site.admin.with_token(
            site.admin.add_user(principal, AccessRole::ROLE_SUBMITTER, 0).expect("an admin may").0,
        )
    };
    let eve = user("speech/eve");
    let sam = user("shared/sam");
    // Starts a task. Returns a script that fails if it can reach that task.
    let victim = |owner: &Client, id: &str| {
        let line = format!(
            r#"echo secret > file; echo "$$ $PWD $HOME" > new; mv new {id}; exec sleep 600"#
        );
        Site::submit_as(owner, id, &line, &[]);
        let mark = wait_for("the victim", || {
            let mut folders = fs::read_dir(site.path("w/tasks")).ok()?.flatten();
            folders.find_map(|folder| fs::read_to_string(folder.path().join(id)).ok())
        });
        format!(
            r#"set -x; set -- {mark}
            for secret in /proc/$1/environ /proc/$1/cwd/file $2/file $2/log $3/access.json; do
                if cat $secret; then exit 64; fi
            done
            if kill -0 $1 || touch $2/planted || touch $3/planted; then exit 64; fi"#
        )
    };
    let at_anna = victim(&site.anna, "annas");
    let at_sam = victim(&sam, "sams");
    for (at, (attacker, line)) in
        [(&eve, &at_anna), (&sam, &at_anna), (&eve, &at_sam)].into_iter().enumerate()
    {
        Site::submit_as(attacker, &format!("thief-{at}"), line, &[]);
        Site::completed_for(attacker, &format!("thief-{at}"));
    }
    // The script does find what a task of the same group can reach.
    site.run("colleague", &format!("({at_anna}) > /dev/null; [ $? = 64 ]"), &[]);
}
