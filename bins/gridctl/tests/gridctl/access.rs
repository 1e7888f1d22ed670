//! Access files, tokens and groups. Tokens work on the plain loopback ports of a dev cluster.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::harness::{Dev, GRIDCTL, wait_for};

/// Hides the dev cluster from a command.
const ELSEWHERE: &str = "--dir elsewhere";

impl Dev {
    fn read(&self, name: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(name)).expect("it exists")).expect("JSON")
    }

    fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.path(name)).expect("it exists").permissions().mode() & 0o777
    }

    fn user(&self, flags: &str) -> Value {
        self.json(&format!("whoami {flags}"))["principal"].clone()
    }
}

#[test]
fn a_login_is_used_unless_another_cluster_or_file_is_meant() {
    let dev = Dev::up(1, 0);
    let added = dev.json("user add anna --group vision --role submitter --ttl 1h --out anna.json");
    assert!(
        added["expires_ms"].as_u64() > added["created_ms"].as_u64()
            && !added.to_string().contains("rgu_")
    );
    let bob = dev.run("user add bob --role reader");
    assert_eq!(String::from_utf8_lossy(&bob.stderr).lines().count(), 1, "{bob:?}");
    dev.write("bob.json", String::from_utf8_lossy(&bob.stdout));

    let login = dev
        .command("login -")
        .stdin(File::open(dev.path("anna.json")).expect("it exists"))
        .output();
    assert!(login.expect("it starts").status.success());
    assert_eq!([dev.mode("anna.json"), dev.mode("raftgrid/access.json")], [0o600; 2]);
    assert_eq!(dev.user(ELSEWHERE), "vision/anna");
    assert_eq!(dev.user("--timeout 30s"), "", "the running dev cluster wins");
    assert_eq!(dev.user("--access bob.json"), "shared/bob");
    let by_variable =
        dev.command("whoami").env("RAFTGRID_ACCESS", "bob.json").output().expect("it starts");
    dev.record("whoami  # RAFTGRID_ACCESS=bob.json", &by_variable);

    let endpoint = dev.read("anna.json")["endpoints"][0].as_str().expect("an address").to_owned();
    let other_name = endpoint.replace("127.0.0.1", "localhost");
    assert_eq!(dev.user(&format!("--endpoints {endpoint}")), "vision/anna");
    assert_eq!(dev.user(&format!("--endpoints {other_name}")), "", "other endpoints get no token");
    assert_eq!(
        dev.json(&format!("whoami --access bob.json --endpoints {other_name}"))["endpoints"],
        json!([other_name])
    );

    dev.json("token revoke --user vision/anna");
    dev.show(&format!("cluster status {ELSEWHERE}"));
    assert_eq!(dev.json("logout")["removed"], true);
    dev.show("login anna.json");
    dev.show(&format!("whoami {ELSEWHERE}"));
    dev.check_transcript("login");
}

#[test]
fn access_files_name_all_members_and_each_kind_has_its_use() {
    let dev = Dev::up(3, 0);
    let admin = "--access .raftgrid-dev/controld-1/admin.json";
    dev.json(&format!("user add anna --role reader --out anna.json {admin}"));
    let invitation = dev.json(&format!("node invite --uses 2 --out join.json {admin}"));
    dev.json(&format!("cluster access --out cluster.json {admin}"));
    for name in ["anna.json", "join.json", "cluster.json"] {
        assert_eq!(dev.read(name)["endpoints"], dev.json("dev status")["endpoints"], "{name}");
    }
    assert_eq!(
        (&invitation["uses_left"], &dev.read("cluster.json")["token"]),
        (&json!(2), &Value::Null)
    );
    dev.show("login join.json");
    dev.show("login cluster.json");

    dev.write("token", dev.read("anna.json")["token"].as_str().expect("a token"));
    dev.json("login cluster.json --token-file token");
    assert_eq!(dev.read("raftgrid/access.json")["token"], Value::Null);
    assert_eq!(dev.user(ELSEWHERE), "shared/anna");

    dev.show("user add bob --role admin --out anna.json");
    dev.json(&format!("token revoke {}", invitation["token_id"].as_str().expect("an id")));
    let tokens = dev.json("token ls");
    assert_eq!(
        (tokens.as_array().map(Vec::len), &tokens[0]["principal"]),
        (Some(1), &json!("shared/anna"))
    );
    dev.show("token revoke --node worker-9");
    dev.check_transcript("access_files");
}

#[test]
fn two_groups_submit_the_same_folder_and_each_sees_its_own() {
    let dev = Dev::up(1, 0);
    fs::create_dir(dev.path("code")).expect("writable");
    dev.write("code/a.py", "print(1)\n");
    for group in ["red", "blue"] {
        dev.json(&format!("user add u --group {group} --role submitter --out {group}.json"));
        let submit =
            format!("job submit --access {group}.json --name {group} --type python -- code/a.py");
        let output = dev.run(&submit);
        assert!(output.status.success(), "{output:?}");
        for number in 1..=3 {
            dev.json(&format!(
                "task run -d --type own --data {{}} --id {group}-{number} --access {group}.json"
            ));
        }
    }
    dev.json("user add r --group blue --role reader --out reader.json");
    let reads = [
        "job ls",
        "job describe blue",
        "task describe blue-1",
        "artifact ls",
        "node ls",
        "cluster status",
    ];
    for line in reads.into_iter().chain([
        "task logs blue-1",
        "job logs blue",
        "queue ls",
        "group ls",
        "kv ls",
    ]) {
        let output = dev.run(&format!("{line} --access reader.json"));
        assert!(output.status.success(), "{line}: {output:?}");
    }
    dev.show("cluster doctor --access reader.json");

    // One group's tasks fill the first page of the other, and follow the last task of the first.
    for group in ["red", "blue"] {
        let first = dev.json(&format!("task ls --limit 1 --access {group}.json"));
        assert!(first[0]["task"].as_str().is_some_and(|id| id.starts_with(group)), "{first}");
        let all =
            dev.json(&format!("task ls --access {group}.json")).as_array().expect("a list").len();
        let has_more = |limit: usize| {
            !dev.run(&format!("task ls --limit {limit} --access {group}.json")).stderr.is_empty()
        };
        assert_eq!([has_more(all - 1), has_more(all)], [true, false], "{group}");
    }

    let submit = |group: &str, name: &str, program: &str| {
        dev.run(&format!(
            "job submit --access {group}.json --name {name} --type command -- {program}"
        ))
    };
    assert!(
        submit("red", "x", "true").status.success()
            && submit("blue", "x-2", "true").status.success()
    );
    // The name in the hint skips that of another group.
    dev.record("job submit --name x", &submit("red", "x", "false"));

    check_quotas(&dev);
    dev.check_transcript("groups");
}

/// A change of a quota keeps the limits that it doesn't name.
fn check_quotas(dev: &Dev) {
    dev.json("group quota red --open-tasks 9 --key-bytes 1KiB --schedules 3");
    let quota = json!({
        "open_tasks": 9,
        "key_bytes": 0,
        "artifact_bytes": 2_048,
        "spec_bytes": 0,
        "record_bytes": 0,
        "schedules": 3,
        "leases": 0,
    });
    assert_eq!(dev.json("group quota red --key-bytes 0 --artifact-bytes 2KiB")["quota"], quota);
    assert_eq!(dev.json("group ls --access red.json")[0]["quota"], quota);
}

#[test]
fn a_terminal_gets_no_escape_sequences_and_a_pipe_gets_all_bytes() {
    let dev = Dev::up(1, 0);
    let value = "a\u{1b}]0;title\u{7}\u{9b}b";
    dev.json(&format!("kv put k {value}"));
    assert_eq!(dev.run("kv get k").stdout, value.as_bytes());
    // `script` runs a command on a terminal.
    let mut script = Command::new("script");
    script.args(["-qec", &format!("'{GRIDCTL}' kv get k"), "/dev/null"]);
    script
        .current_dir(dev.folder.path())
        .env_remove("RAFTGRID_ENDPOINTS")
        .env_remove("RAFTGRID_ACCESS");
    let shown = script.stdin(Stdio::null()).output().expect("util-linux is installed").stdout;
    assert_eq!(String::from_utf8_lossy(&shown), "a\u{fffd}]0;title\u{fffd}\u{fffd}b\r\n");
}

struct Replica(Child);

impl Drop for Replica {
    fn drop(&mut self) {
        // It may have ended already.
        let _killed = self.0.kill();
        let _status = self.0.wait();
    }
}

#[test]
fn tls_works_with_the_right_file_and_each_wrong_one_gets_one_line() {
    let dev = Dev::new();
    for folder in ["own", "other"] {
        dev.json(&format!("cluster certs --nodes 1 --cluster-name blue --dir {folder}"));
    }
    let ports = raftgrid_local_cluster::ports::choose(3).expect("free ports");
    let [client, raft, plain] = [0, 1, 2].map(|at| format!("127.0.0.1:{}", ports[at]));
    let flags = format!(
        "--node-id 1 --cluster-name blue --data-dir data --bootstrap --preset local --http-addr \
         off --client-tls --client-addr {client} --raft-addr {raft} --plain-addr {plain} \
         --tls-cert own/node-1.pem --tls-key own/node-1-key.pem --tls-ca own/ca.pem"
    );
    let mut controld = Command::new(Path::new(GRIDCTL).with_file_name("controld"));
    controld
        .args(flags.split(' '))
        .current_dir(dev.folder.path())
        .env_clear()
        .stderr(Stdio::null());
    let _replica = Replica(controld.spawn().expect("it starts"));
    wait_for("a user", || {
        dev.run("user add anna --role admin --out anna.json --access data/admin.json")
            .status
            .success()
    });
    assert_eq!(dev.user("--access anna.json"), "shared/anna");

    let other_ca = fs::read_to_string(dev.path("other/ca.pem")).expect("it exists");
    for (field, value) in
        [("ca", json!(other_ca)), ("cluster", json!("red")), ("endpoints", json!([plain]))]
    {
        let mut file = dev.read("anna.json");
        file[field] = value;
        dev.write("wrong.json", file);
        // Without an early end, this test hangs.
        dev.show("job ls --access wrong.json --timeout 1h");
    }
    dev.show(&format!("cluster status --endpoints {client}"));
    dev.check_transcript("tls");
}
