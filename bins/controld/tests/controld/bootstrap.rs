//! Bootstrap members whose data directories are missing. They must not create a second cluster.

use std::path::PathBuf;

use raftgrid_proto::v1::CheckBootstrapRequest;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{CallOption, Client as Stub};
use raftgrid_rpc::methods::PEER_CHECK_BOOTSTRAP;

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_for};
use crate::replicas::{assert_all_exist, submit};

const REFUSED: &str = "knows another data directory of replica";

/// A failed mount: the data directory is empty, and the data are elsewhere.
fn unmount(cluster: &Cluster, at: usize) -> PathBuf {
    let away = cluster.dir.path().join(format!("unmounted-{at}"));
    std::fs::rename(cluster.data_dir(at), &away).expect("its directory can be moved");
    away
}

fn mount(cluster: &Cluster, at: usize) {
    std::fs::remove_dir_all(cluster.data_dir(at)).expect("the empty directory can be removed");
    let away = cluster.dir.path().join(format!("unmounted-{at}"));
    std::fs::rename(away, cluster.data_dir(at)).expect("its directory can be moved back");
}

fn log(cluster: &Cluster, at: usize) -> String {
    std::fs::read_to_string(cluster.log(at)).unwrap_or_default()
}

/// Waits until the replica has ended with an error.
fn wait_for_failure(cluster: &mut Cluster, at: usize) {
    let mut process = cluster.take(at).expect("it was started");
    let status = wait_for("the end of a replica without its data", || process.exit_status());
    assert!(!status.success(), "{}", log(cluster, at));
}

/// Returns whether replica `at` knows the data directory of replica `of`.
fn has_met(cluster: &Cluster, at: usize, of: usize) -> bool {
    let state = wait_for("its state", || cluster.state(at));
    let at = &cluster.replicas[at];
    let of = &cluster.replicas[of];
    let mut request = CheckBootstrapRequest::new();
    let hello = request.mut_hello();
    hello.set_cluster_id(state.cluster_id);
    hello.set_from_node(of.node);
    hello.set_to_node(at.node);
    let client =
        Stub::new(raftgrid_rpc::bulk_channel(&raftgrid_rpc::environment("test"), &at.raft));
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    let answer = ask_now(&client, &PEER_CHECK_BOOTSTRAP.method, &request, option).expect("it runs");
    !answer.get_store_uuid().is_empty()
}

/// Writes a settings file with this wait for the other bootstrap members.
fn with_wait(cluster: &mut Cluster, wait: &str) {
    let config = cluster.dir.path().join(format!("wait-{wait}.toml"));
    std::fs::write(&config, format!("[raft]\nbootstrap_wait = '{wait}'\n")).expect("writable");
    for replica in &mut cluster.replicas {
        replica.flags = vec!["--config".to_owned(), config.display().to_string()];
    }
}

/// Starts three replicas, and stops them again after some tasks were acknowledged. Returns the
/// tasks and the last leader, which has met the other two.
fn three_with_data() -> (Cluster, Vec<String>, usize) {
    let cluster = Cluster::start(3, &[]);
    let ids = submit(&cluster, 5);
    (0..3).for_each(|at| cluster.wait_caught_up(at));
    let leader = cluster.leader();
    wait_for("their first meetings", || {
        (0..3).all(|of| of == leader || has_met(&cluster, leader, of)).then_some(())
    });
    (0..3).for_each(|at| cluster.kill(at));
    (cluster, ids, leader)
}

#[test]
fn two_bootstrap_members_without_their_disks_wait_for_the_third_and_do_not_found_the_cluster_again()
{
    let (mut cluster, ids, kept) = three_with_data();
    let lost: Vec<usize> = (0..3).filter(|at| *at != kept).collect();
    // The third replica comes last. Until it answers, the other two must not serve.
    with_wait(&mut cluster, "1h");
    for at in &lost {
        unmount(&cluster, *at);
        cluster.start_replica(*at);
    }
    for at in &lost {
        wait_for("the question", || {
            log(&cluster, *at).contains("asking the other bootstrap members").then_some(())
        });
        assert!(cluster.state(*at).is_none(), "it serves without data");
    }
    cluster.start_replica(kept);
    for at in &lost {
        wait_for_failure(&mut cluster, *at);
        assert!(log(&cluster, *at).contains(REFUSED), "{}", log(&cluster, *at));
        // The next start is refused, too: nothing was created.
        cluster.start_replica(*at);
        wait_for_failure(&mut cluster, *at);
    }
    assert_ne!(wait_for("its state", || cluster.state(kept)).role, "leader");
    for at in &lost {
        mount(&cluster, *at);
        cluster.start_replica(*at);
    }
    cluster.leader();
    assert_all_exist(&cluster, &ids);
}

#[test]
fn a_bootstrap_member_that_lost_its_disk_is_refused_by_its_peers_and_nothing_acknowledged_is_lost()
{
    let mut cluster = Cluster::start(3, &[]);
    let mut ids = submit(&cluster, 5);
    let leader = cluster.leader();
    let stopped = (leader + 1) % 3;
    let wiped = (leader + 2) % 3;
    cluster.wait_caught_up(stopped);
    wait_for("their first meeting", || has_met(&cluster, stopped, wiped).then_some(()));
    cluster.kill(stopped);
    ids.extend(submit(&cluster, 5));
    cluster.kill(leader);
    cluster.kill(wiped);
    std::fs::remove_dir_all(cluster.data_dir(wiped)).expect("its directory can be removed");
    // These two would be a majority that does not have the last five tasks.
    cluster.start_replica(stopped);
    wait_for("the stopped replica", || cluster.state(stopped));
    with_wait(&mut cluster, "1h");
    cluster.start_replica(wiped);
    let mut process = cluster.take(wiped).expect("it was started");
    let status = wait_for("the end of the replica without its data", || process.exit_status());
    let log = std::fs::read_to_string(cluster.log(wiped)).expect("it logs");
    assert!(!status.success() && log.contains(REFUSED), "{log}");
    assert_ne!(wait_for("its state", || cluster.state(stopped)).role, "leader");
    cluster.start_replica(leader);
    assert_all_exist(&cluster, &ids);
    // A new replica with a new id takes its place.
    let gone = cluster.replicas[wiped].node.to_string();
    let (code, _, errors) = cluster.gridctl(&["member", "rm", &gone]);
    assert_eq!(code, 0, "{errors}");
    let joiner = cluster.add_joiner();
    cluster.start_replica(joiner);
    cluster.add_learner(joiner);
    cluster.wait_caught_up(joiner);
    assert_all_exist(&cluster, &ids);
}

#[test]
fn a_late_bootstrap_member_waits_for_everybody_who_may_have_met_it() {
    let mut cluster = Cluster::prepare(3, &[]);
    with_wait(&mut cluster, "100ms");
    cluster.start_replica(0);
    cluster.start_replica(1);
    cluster.leader();
    let ids = submit(&cluster, 5);
    (0..2).for_each(|at| cluster.wait_caught_up(at));
    // Replica 3 could have acknowledged entries with replica 1 only, and then have lost its disk.
    cluster.kill(0);
    // The answer of replica 2 must come before the wait is over.
    with_wait(&mut cluster, "1h");
    cluster.start_replica(2);
    wait_for("the reason to wait", || {
        log(&cluster, 2).contains("the cluster runs already").then_some(())
    });
    assert!(cluster.state(2).is_none(), "it serves without data");
    cluster.start_replica(0);
    cluster.wait_caught_up(2);
    assert_all_exist(&cluster, &ids);
}

/// The operator has limited the wait, and it is over before the third replica comes.
#[test]
fn a_replica_with_data_does_not_take_part_in_a_cluster_that_was_founded_beside_it() {
    let (mut cluster, ids, kept) = three_with_data();
    let lost: Vec<usize> = (0..3).filter(|at| *at != kept).collect();
    with_wait(&mut cluster, "100ms");
    for at in &lost {
        unmount(&cluster, *at);
        cluster.start_replica(*at);
    }
    cluster.leader();
    submit(&cluster, 1);
    for at in &lost {
        cluster.wait_caught_up(*at);
        assert!(log(&cluster, *at).contains("created a new cluster"), "{}", log(&cluster, *at));
    }
    cluster.start_replica(kept);
    wait_for("a refusal that names the others", || {
        let answer = cluster.try_http(kept, "/readyz")?;
        (answer.starts_with("HTTP/1.1 503 ") && answer.contains("run without the data"))
            .then_some(())
    });
    wait_for("the error in its log", || {
        log(&cluster, kept)
            .contains("another replica runs without the data that it acknowledged")
            .then_some(())
    });
    wait_for("the error in the log of the new cluster", || {
        lost.iter()
            .any(|at| log(&cluster, *at).contains("has older data of this cluster"))
            .then_some(())
    });
    // The operator decides for the old data. They must not meet a replica of the new cluster.
    lost.iter().for_each(|at| cluster.kill(*at));
    for at in &lost {
        mount(&cluster, *at);
        cluster.start_replica(*at);
    }
    cluster.leader();
    assert_all_exist(&cluster, &ids);
}

#[test]
fn a_replica_that_bootstrapped_alone_and_lost_its_disk_ends_when_it_meets_the_others() {
    let mut cluster = Cluster::start(1, &["--bootstrap"]);
    for _ in 0..2 {
        let joiner = cluster.add_joiner();
        cluster.start_replica(joiner);
        cluster.add_learner(joiner);
    }
    cluster.wait_for_voters(&[1, 2, 3]);
    let ids = submit(&cluster, 5);
    (0..3).for_each(|at| cluster.wait_caught_up(at));
    (0..3).for_each(|at| cluster.kill(at));
    unmount(&cluster, 0);
    // No other replica runs, so it can't learn that the cluster exists.
    cluster.start_replica(0);
    wait_for("a new leader", || cluster.state(0).filter(|state| state.role == "leader"));
    cluster.start_replica(1);
    cluster.start_replica(2);
    wait_for_failure(&mut cluster, 0);
    // It doesn't serve again after a restart, whether it meets the others or not.
    cluster.start_replica(0);
    wait_for_failure(&mut cluster, 0);
    let last = log(&cluster, 0).lines().last().unwrap_or_default().to_owned();
    assert!(last.contains("replica 1 has another data directory"), "{last}");
    cluster.leader();
    assert_all_exist(&cluster, &ids);
    // After the first start, --join opens the same directory, and an empty one can't found a
    // cluster.
    mount(&cluster, 0);
    cluster.replicas[0].flags = vec!["--join".to_owned()];
    cluster.start_replica(0);
    cluster.wait_caught_up(0);
}

#[test]
fn a_replica_that_bootstrapped_alone_creates_nothing_while_its_cluster_runs() {
    let mut cluster = Cluster::start(1, &[]);
    for _ in 0..2 {
        let joiner = cluster.add_joiner();
        cluster.start_replica(joiner);
        cluster.add_learner(joiner);
    }
    cluster.wait_for_voters(&[1, 2, 3]);
    (0..3).for_each(|at| cluster.wait_caught_up(at));
    cluster.kill(0);
    unmount(&cluster, 0);
    std::fs::remove_file(cluster.log(0)).expect("it has logged");
    with_wait(&mut cluster, "1h");
    cluster.replicas[0].flags.push("--bootstrap".to_owned());
    cluster.start_replica(0);
    wait_for_failure(&mut cluster, 0);
    let said = log(&cluster, 0);
    assert!(said.contains(REFUSED) && !said.contains("created a new cluster"), "{said}");
}

#[test]
fn a_replica_that_bootstraps_alone_asks_its_peers_first() {
    let mut cluster = Cluster::start(1, &[]);
    let joiner = cluster.add_joiner();
    cluster.start_replica(joiner);
    cluster.add_learner(joiner);
    wait_for("their first meeting", || has_met(&cluster, joiner, 0).then_some(()));
    cluster.wait_caught_up(joiner);
    (0..2).for_each(|at| cluster.kill(at));
    unmount(&cluster, 0);
    std::fs::remove_file(cluster.log(0)).expect("it has logged");
    let other = &cluster.replicas[joiner];
    let peers = format!("{},{}={}/{}", cluster.peers, other.node, other.raft, other.client);
    with_wait(&mut cluster, "1h");
    cluster.replicas[0].flags.extend(["--bootstrap".to_owned(), "--peers".to_owned(), peers]);
    cluster.replicas[joiner].flags.push("--join".to_owned());
    cluster.start_replica(0);
    wait_for("the question", || {
        log(&cluster, 0).contains("asking the other bootstrap members").then_some(())
    });
    cluster.start_replica(joiner);
    wait_for_failure(&mut cluster, 0);
    let said = log(&cluster, 0);
    assert!(said.contains(REFUSED) && !said.contains("created a new cluster"), "{said}");
}
