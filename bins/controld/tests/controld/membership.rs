//! Replicas that join and leave a cluster: their artifacts are kept, their ids are not used again,
//! and leadership is transferred.

use std::io::Cursor;
use std::path::Path;

use crate::harness::{Cluster, Signal, free_port, program, wait_for};
use raftgrid_client::Upload;

const ARTIFACTS: usize = 12;
const ARTIFACT_BYTES: usize = 300_000;

fn content(number: usize) -> Vec<u8> {
    (0..ARTIFACT_BYTES).map(|at| (at * 31 + number * 7) as u8).collect()
}

/// Uploads through every replica in turn, so that each stores something.
fn upload(cluster: &Cluster, running: &[usize]) -> Vec<String> {
    (0..ARTIFACTS)
        .map(|number| {
            let at = &cluster.replicas[running[number % running.len()]].client;
            let client = cluster.client();
            client.prefer(at);
            let bytes = content(number);
            let upload =
                Upload { name: String::new(), kind: "file".to_owned(), ..Upload::default() };
            let put = client
                .put_artifact(&upload, &mut Cursor::new(bytes), &mut |_, _| ())
                .expect("a majority runs");
            put.artifact_id
        })
        .collect()
}

fn all_readable(cluster: &Cluster, artifacts: &[String]) {
    for (number, artifact) in artifacts.iter().enumerate() {
        let mut bytes = Vec::new();
        let read = cluster.client().get_artifact(artifact, &mut bytes, &mut |_, _| ());
        read.unwrap_or_else(|error| panic!("artifact {artifact} cannot be read: {error}"));
        assert!(bytes == content(number), "artifact {artifact} has other bytes");
    }
}

/// Removes all files in a folder and its subfolders.
fn remove_files(folder: &Path) {
    for entry in std::fs::read_dir(folder).expect("a folder of fragments").flatten() {
        if entry.path().is_dir() {
            remove_files(&entry.path());
        } else {
            std::fs::remove_file(entry.path()).expect("removable");
        }
    }
}

/// Kills a replica and deletes its data.
fn destroy(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    std::fs::remove_dir_all(cluster.data_dir(at)).expect("its directory can be removed");
}

fn start_joiner(cluster: &mut Cluster) -> usize {
    let joiner = cluster.add_joiner();
    cluster.start_replica(joiner);
    joiner
}

#[test]
fn the_artifacts_of_a_removed_replica_survive_the_next_loss() {
    let mut cluster = Cluster::start_steady(3, &[]);
    let joiner = start_joiner(&mut cluster);
    cluster.add_learner(joiner);
    cluster.wait_for_voters(&[1, 2, 3, 4]);
    let artifacts = upload(&cluster, &[0, 1, 2, 3]);
    let leader = cluster.leader();
    let removed = (leader + 1) % 4;
    let node = cluster.replicas[removed].node.to_string();
    let (code, _, errors) = cluster.gridctl(&["member", "rm", &node]);
    assert_eq!(code, 0, "{errors}");
    destroy(&mut cluster, removed);
    all_readable(&cluster, &artifacts);
    // Three replicas are left and survive one loss, because the removed replica's artifacts are on
    // two of them.
    destroy(&mut cluster, (leader + 2) % 4);
    all_readable(&cluster, &artifacts);
    // The removed id cannot be used again. Removing it a second time is no error.
    let (code, _, errors) = cluster.gridctl(&["member", "rm", &node]);
    assert_eq!(code, 0, "{errors}");
    let addresses = ["--raft-address", "127.0.0.1:9", "--client-address", "127.0.0.1:10"];
    let (code, _, errors) = cluster.gridctl(&[&["member", "add", &node], &addresses[..]].concat());
    assert!(code == 1 && errors.contains("never used again"), "{errors}");
}

#[test]
fn a_replica_with_data_that_cannot_be_copied_is_removed_only_by_force() {
    let mut cluster = Cluster::start_steady(3, &[]);
    let joiner = start_joiner(&mut cluster);
    cluster.add_learner(joiner);
    cluster.wait_for_voters(&[1, 2, 3, 4]);
    upload(&cluster, &[0, 1, 2, 3]);
    for at in 0..4 {
        remove_files(&cluster.data_dir(at).join("blobs"));
    }
    let removed = (cluster.leader() + 1) % 4;
    let node = cluster.replicas[removed].node.to_string();
    let (code, _, errors) = cluster.gridctl(&["member", "rm", &node]);
    assert!(code == 1 && errors.contains("--force-losing-data"), "{errors}");
    assert_eq!(cluster.members().len(), 4, "still a member");
    let (code, _, errors) = cluster.gridctl(&["member", "rm", &node, "--force-losing-data"]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(cluster.members().len(), 3);
}

#[test]
fn a_new_replica_replaces_a_voter_and_takes_over_its_data() {
    let mut cluster = Cluster::start_steady(3, &[]);
    let artifacts = upload(&cluster, &[0, 1, 2]);
    let leader = cluster.leader();
    let old = (leader + 1) % 3;
    let new = start_joiner(&mut cluster);
    let old_node = cluster.replicas[old].node;
    let new_node = cluster.replicas[new].node;
    let raft = cluster.replicas[new].raft.clone();
    let client = cluster.replicas[new].client.clone();
    let (code, _, errors) = cluster.gridctl(&[
        "member",
        "replace",
        &old_node.to_string(),
        &new_node.to_string(),
        "--raft-address",
        &raft,
        "--client-address",
        &client,
    ]);
    assert_eq!(code, 0, "{errors}");
    let mut left: Vec<u64> = vec![1, 2, 3, new_node];
    left.retain(|node| *node != old_node);
    cluster.wait_for_voters(&left);
    destroy(&mut cluster, old);
    destroy(&mut cluster, (leader + 2) % 3);
    all_readable(&cluster, &artifacts);
}

#[test]
fn a_newcomer_that_was_told_of_the_founders_only_answers_a_leader_that_is_none() {
    let mut cluster = Cluster::start_steady(3, &[]);
    let fourth = start_joiner(&mut cluster);
    cluster.add_learner(fourth);
    cluster.wait_for_voters(&[1, 2, 3, 4]);
    let to = cluster.replicas[fourth].node.to_string();
    wait_for("the fourth to lead", || {
        // The fourth replica may need time to catch up.
        cluster.gridctl(&["cluster", "move-leader", &to]);
        (cluster.leader() == fourth).then_some(())
    });
    let fifth = start_joiner(&mut cluster);
    cluster.add_learner(fifth);
    cluster.wait_for_voters(&[1, 2, 3, 4, 5]);
}

#[test]
fn a_replacement_that_waits_for_its_new_replica_does_not_hold_up_the_removal_of_a_dead_one() {
    let cluster = Cluster::start_steady(3, &[]);
    let leader = cluster.leader();
    let old = (leader + 1) % 3;
    let dead = (leader + 2) % 3;
    let old_node = cluster.replicas[old].node.to_string();
    let dead_node = cluster.replicas[dead].node.to_string();
    // Replica 9 never starts.
    let addresses = ["--raft-address", "127.0.0.1:9", "--client-address", "127.0.0.1:9"];
    let mut replacement = std::process::Command::new(program("gridctl"));
    replacement.args(["member", "replace", &old_node, "9"]).args(addresses);
    replacement.args(["--endpoints", &cluster.endpoints().join(",")]);
    let _replacement = cluster.spawn("replacement", &mut replacement);
    wait_for("the new member", || {
        cluster.members().iter().any(|(node, _)| *node == 9).then_some(())
    });
    cluster.kill(dead);
    let (code, _, errors) = cluster.gridctl(&["member", "rm", &dead_node]);
    assert_eq!(code, 0, "{errors}");
}

/// Only the settings of the replica that moved have its new address.
#[test]
fn a_replica_that_moved_keeps_its_new_address_under_a_leader_with_old_settings() {
    let mut cluster = Cluster::start(3, &[]);
    let joiner = start_joiner(&mut cluster);
    cluster.add_learner(joiner);
    cluster.wait_for_voters(&[1, 2, 3, 4]);
    let moved = (cluster.leader() + 1) % 3;
    cluster.kill(moved);
    let node = cluster.replicas[moved].node;
    let old_peers = cluster.peers.clone();
    let raft = format!("127.0.0.1:{}", free_port());
    let client = format!("127.0.0.1:{}", free_port());
    let old = std::mem::replace(&mut cluster.replicas[moved].raft, raft.clone());
    cluster.peers = cluster.peers.replace(&old, &raft);
    let old = std::mem::replace(&mut cluster.replicas[moved].client, client.clone());
    cluster.peers = cluster.peers.replace(&old, &client);
    cluster.start_replica(moved);
    cluster.peers = old_peers;
    let recorded = || {
        let members = cluster.client().members().expect("a majority runs");
        let found = members.iter().find(|member| member.node_id == node).expect("it is a member");
        (found.raft_address.clone(), found.client_address.clone())
    };
    let new = (raft, client);
    wait_for("its new address", || (recorded() == new).then_some(()));
    cluster.wait_caught_up(moved);
    let to = cluster.replicas[joiner].node.to_string();
    wait_for("the replica with old settings to lead", || {
        cluster.gridctl(&["cluster", "move-leader", &to]);
        (cluster.leader() == joiner).then_some(())
    });
    // The new leader serves this after it has looked at the recorded members.
    upload(&cluster, &[joiner]);
    assert_eq!(recorded(), new);
    cluster.wait_caught_up(moved);
}

#[test]
fn a_leader_transfers_leadership_before_it_stops() {
    let cluster = Cluster::start_steady(3, &[]);
    let leader = cluster.leader();
    let mut process = cluster.take(leader).expect("it runs");
    process.signal(Signal::TERM).expect("it runs");
    wait_for("its end", || process.exit_status());
    let log = std::fs::read_to_string(cluster.log(leader)).expect("its log");
    assert!(log.contains("leadership handed over"), "{log}");
    let next = cluster.leader();
    assert_ne!(next, leader);
}

#[test]
fn cluster_time_can_be_set_forward_and_never_back() {
    let cluster = Cluster::start_steady(3, &[]);
    cluster.leader();
    let far = 4_000_000_000_000_u64.to_string();
    let (code, out, errors) =
        cluster.gridctl(&["debug", "set-time", "--unix-ms", &far, "--output", "json"]);
    assert!(code == 0 && out.contains(&far), "{out}{errors}");
    let (code, _, errors) = cluster.gridctl(&["debug", "set-time"]);
    assert!(code == 1 && errors.contains("never goes back"), "{errors}");
}
