//! Replicas and the machine around them: open files, file modes and host names.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_for};
use crate::replicas::{assert_all_exist, submit};

#[test]
fn a_thousand_idle_connections_do_not_stop_a_replica_with_a_low_limit_for_files() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .expect("the hard limit is allowed");
    let cluster = Cluster::prepare(1, &[]);
    let controld = cluster.command(0);
    let mut shell = Command::new("sh");
    shell
        .args(["-c", r#"ulimit -S -n 256 && exec "$@""#, "sh"])
        .arg(controld.get_program())
        .args(controld.get_args());
    cluster.start_command(0, &mut shell).expect("it starts");
    let limits = format!("/proc/{}/limits", cluster.pid(0).expect("it runs"));
    cluster.leader();
    let address: std::net::SocketAddr =
        cluster.replicas[0].client.parse().expect("an IP address and a port");
    let idle: Vec<TcpStream> = (0..1_000)
        .map(|_| TcpStream::connect_timeout(&address, WAIT_TIMEOUT).expect("the port is open"))
        .collect();
    assert_all_exist(&cluster, &submit(&cluster, 1));
    drop(idle);
    // The write alone could also succeed after the idle connections have timed out.
    let limits = std::fs::read_to_string(limits).expect("it runs");
    let files = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))
        .expect("Linux lists it");
    assert_ne!(files.split_whitespace().next(), Some("256"));
}

#[test]
fn other_users_cannot_read_data_directories_backups_or_the_folders_of_workers() {
    let mut cluster = Cluster::start(1, &[]);
    let backup = cluster.dir.path().join("backup.tar");
    submit(&cluster, 1);
    let (code, _, errors) =
        cluster.gridctl(&["cluster", "backup", backup.to_str().expect("UTF-8")]);
    assert_eq!(code, 0, "{errors}");
    let restored = Cluster::prepare(1, &[]);
    let from = backup.display().to_string();
    let into = restored.dir.path().display().to_string();
    let (code, _, errors) = restored.gridctl(&[
        "cluster",
        "restore",
        &from,
        "--into",
        &into,
        "--peers",
        &restored.peers,
    ]);
    assert_eq!(code, 0, "{errors}");
    assert!(errors.contains("valid again") && errors.contains("gridctl token revoke"), "{errors}");
    cluster.start_worker("w1");
    for path in [cluster.data_dir(0), restored.data_dir(0), backup, cluster.dir.path().join("w1")] {
        let mode =
            wait_for("the file or folder", || std::fs::metadata(&path).ok()).permissions().mode();
        assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
    }
}

#[test]
fn directories_that_exist_before_the_start_become_private() {
    let mut cluster = Cluster::prepare(1, &[]);
    let folders = [cluster.data_dir(0), cluster.dir.path().join("w1")];
    for folder in &folders {
        std::fs::create_dir(folder).expect("writable");
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o755)).expect("ours");
    }
    cluster.start_all();
    cluster.start_worker("w1");
    for folder in &folders {
        let mode = || std::fs::metadata(folder).expect("it exists").permissions().mode();
        wait_for("a private directory", || (mode() & 0o777 == 0o700).then_some(()));
    }
}

#[test]
fn replicas_start_although_the_name_of_a_peer_does_not_resolve() {
    let mut cluster = Cluster::start(3, &[]);
    let ids = submit(&cluster, 1);
    (0..3).for_each(|at| cluster.wait_caught_up(at));
    (0..3).for_each(|at| cluster.kill(at));
    let gone = cluster.replicas.pop().expect("there are three");
    cluster.peers =
        cluster.peers.replace(&gone.raft, "gone.invalid:1").replace(&gone.client, "gone.invalid:2");
    (0..2).for_each(|at| cluster.start_replica(at));
    cluster.leader();
    assert_all_exist(&cluster, &ids);
}
