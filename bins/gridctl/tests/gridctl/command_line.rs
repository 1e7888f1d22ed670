//! The binary itself: exit statuses, and one line for what went wrong.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::harness::{Dev, GRIDCTL};

#[test]
fn each_mistake_ends_with_its_status_and_one_line_that_names_cause_and_next_step() {
    let dev = Dev::new();
    dev.write("a.py", "print(1)\n");
    for line in [
        "dev up --replcias 3",
        "jobs list",
        "dev up --replicas 2",
        "job ls --output yaml",
        "job ls --endpoints ,",
        "job ls --endpoints nowhere",
        "task run --type matmul --data {n:2}",
        "task run --type matmul --data @none.json",
        "train a.py --name n --shards 0 --trainers 1 --rounds 1",
        "train b.py --name n --shards 1 --trainers 1 --rounds 1 --endpoints 127.0.0.1:1",
        "job ls",
        "dev kill leader",
        "dev down",
        "cluster statsu",
        "cluster certs --nodes 1,2",
        "cluster certs --nodes 1,x --dir c",
        "cluster certs --nodes 1 --cluster-name a.b --dir c",
        "cluster certs --nodes 1 --days 0 --dir c",
        "cluster certs --nodes 1 --hosts a,Node-2.raftgrid --dir c",
        "cluster certs --nodes 1 --hosts *.raftgrid --dir c",
        "job ls --access none.json",
        "login a.py",
        "user add a/b --role reader",
        "user add a --role reader --ttl 0",
        "demo --python no/python",
    ] {
        dev.show(line);
    }
    for list in ["", "nowhere"] {
        let output =
            dev.command("job ls").env("RAFTGRID_ENDPOINTS", list).output().expect("it starts");
        dev.record(&format!("job ls  # RAFTGRID_ENDPOINTS={list}"), &output);
    }
    dev.show("job ls --endpoints 127.0.0.1:1 --timeout 200ms");
    dev.show(
        "train a.py --name n --shards 1 --trainers 1 --rounds 1 --endpoints 127.0.0.1:1 \
              --timeout 200ms",
    );
    assert!(!dev.path(".raftgrid-dev").exists(), "a command that fails leaves nothing behind");
    std::fs::create_dir(dev.path(".raftgrid-dev")).expect("made");
    dev.write(".raftgrid-dev/dev.json", "{\"version\": ");
    dev.show("job ls");
    dev.check_transcript("mistakes");
}

#[test]
fn help_is_printed_as_a_result() {
    let dev = Dev::new();
    ["--help", "job --help", "--version"].into_iter().for_each(|line| dev.show(line));
    dev.check_transcript("help");
}

#[test]
fn bash_completes_with_the_printed_script() {
    let binaries = Path::new(GRIDCTL).parent().expect("a folder").display();
    let path = format!("{binaries}:{}", std::env::var("PATH").unwrap_or_default());
    let complete = "source <(gridctl completions bash); COMP_WORDS=(gridctl job de); \
                    COMP_CWORD=2; _gridctl gridctl; echo \"${COMPREPLY[@]}\"";
    let output =
        Command::new("bash").args(["-c", complete]).env("PATH", path).output().expect("bash runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "describe\n", "{output:?}");
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It has ended, or must.
        let _ended = self.0.kill();
        let _status = self.0.wait();
    }
}

#[test]
fn an_interrupt_ends_a_waiting_command_with_130() {
    let dev = Dev::new();
    // A listener that never answers: the command waits until it is interrupted.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = listener.local_addr().expect("bound").to_string();
    let mut child = Running(
        dev.command(&["job", "wait", "x", "--timeout", "10m", "--endpoints", &endpoint])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts"),
    );
    // It connects only after it has taken over the signals.
    let (stream, _) = listener.accept().expect("it connects");
    let pid = rustix::process::Pid::from_child(&child.0);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("it runs");
    let status = child.0.wait().expect("it ends");
    drop(stream);
    let errors = BufReader::new(child.0.stderr.take().expect("piped"));
    assert_eq!(status.code(), Some(130), "{:?}", errors.lines().collect::<Vec<_>>());
}

#[test]
fn each_node_gets_a_certificate_with_a_private_key_and_nothing_is_overwritten() {
    use std::os::unix::fs::PermissionsExt;
    let dev = Dev::new();
    let made = dev.run(
        "cluster certs --nodes 1,2,3 --cluster-name blue --hosts \
                        a.example,10.0.0.1 --dir c -o json",
    );
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let json: serde_json::Value = serde_json::from_slice(&made.stdout).expect("JSON");
    assert_eq!(
        (&json["nodes"], &json["authority_made"]),
        (&serde_json::json!([1, 2, 3]), &true.into())
    );
    let read = |name: &str| std::fs::read_to_string(dev.path("c").join(name)).expect("it was made");
    let ca = read("ca.pem");
    let keys = ["ca-key.pem", "node-1-key.pem", "node-2-key.pem", "node-3-key.pem"];
    for name in keys {
        let mode =
            std::fs::metadata(dev.path("c").join(name)).expect("it was made").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    let verify = |certificate: &str, key: &str, name: &str| {
        raftgrid_rpc::tls::verify(&read(certificate), &read(key), &ca, name)
    };
    for node in 1..=3 {
        let certificate = format!("node-{node}.pem");
        let key = format!("node-{node}-key.pem");
        assert_eq!(verify(&certificate, &key, &format!("node-{node}.blue")), Ok(()));
        assert_eq!(
            ["api.blue", "a.example"].map(|name| verify(&certificate, &key, name)),
            [Ok(()), Ok(())]
        );
        assert!(
            verify(&certificate, &key, &format!("node-{}.blue", node + 1)).is_err(),
            "for itself only"
        );
        assert!(
            verify(&certificate, &key, &format!("node-{node}.red")).is_err(),
            "in its cluster only"
        );
    }

    let before: Vec<String> = keys.map(read).into();
    dev.show("cluster certs --nodes 4,3 --cluster-name blue --dir c");
    assert_eq!(Vec::from(keys.map(read)), before);
    assert!(!dev.path("c/node-4.pem").exists(), "all or nothing");
    // A later certificate is signed by the same authority.
    let joiner = dev.run("cluster certs --nodes 4 --cluster-name blue --dir c");
    assert!(joiner.status.success(), "{}", String::from_utf8_lossy(&joiner.stderr));
    assert_eq!(verify("node-4.pem", "node-4-key.pem", "node-4.blue"), Ok(()));
    assert_eq!(read("ca.pem"), ca);
    // The authority of one cluster does not sign for another.
    dev.show("cluster certs --nodes 9 --cluster-name red --dir c");
    std::fs::remove_file(dev.path("c/ca-key.pem")).expect("it is there");
    dev.show("cluster certs --nodes 9 --cluster-name blue --dir c");
    dev.check_transcript("certificates");
}

#[test]
fn a_dev_cluster_from_a_cloned_repository_runs_no_program() {
    use std::os::unix::fs::PermissionsExt;
    let dev = Dev::new();
    let node = serde_json::json!({
        "name": "a",
        "kind": "worker",
        "process": null,
        "program": "touch",
        "arguments": ["ran"],
        "log": "a.log",
    });
    let state = serde_json::json!({"version": 1, "cluster_name": "planted", "nodes": [node]});
    let path = dev.path(".raftgrid-dev/dev.json");
    std::fs::create_dir(dev.path(".raftgrid-dev")).expect("made");
    std::fs::write(&path, state.to_string()).expect("written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("ours");
    // `dev down` must not save the file as its own.
    for line in ["dev down", "dev up --detach", "dev restart a"] {
        dev.show(line);
    }
    assert!(!dev.path("ran").exists());
    dev.check_transcript("planted_dev_cluster");
}

/// The bundled c-ares has known vulnerabilities (docs/reference/vulnerabilities.md).
#[test]
fn host_names_are_resolved_by_the_system() {
    let dev = Dev::new();
    let line = ["job", "ls", "--endpoints", "localhost:1", "--timeout", "200ms"];
    let output = dev
        .command(&line)
        .envs([("GRPC_VERBOSITY", "debug"), ("GRPC_DNS_RESOLVER", "ares")])
        .output()
        .expect("it starts");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(log.contains("Using native dns resolver"), "{log}");
}
