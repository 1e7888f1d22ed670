//! Erasure-coded artifacts on real disks: their size, the failures they survive, and their repair.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::PathBuf;

use crate::harness::{Cluster, wait_for};
use futures::TryStreamExt;
use futures::executor::block_on;
use raftgrid_client::Upload;
use raftgrid_proto::v1::GetArtifactRequest;
use raftgrid_rpc::grpcio::{CallOption, Client as Stub, Error, RpcStatusCode};
use raftgrid_rpc::methods::GET_ARTIFACT;

const ARTIFACT_BYTES: usize = 5 * 1024 * 1024 + 333;

fn content() -> Vec<u8> {
    (0..ARTIFACT_BYTES).map(|at| (at * 31 + at / 70_001) as u8).collect()
}

/// Uploads the artifact through one replica.
fn push(cluster: &Cluster, at: usize) -> String {
    let client = cluster.client();
    client.prefer(&cluster.replicas[at].client);
    let upload = Upload { name: String::new(), kind: "file".to_owned(), ..Upload::default() };
    let put = client.put_artifact(&upload, &mut Cursor::new(content()), &mut |_, _| ());
    put.expect("a majority runs").artifact_id
}

/// Uploads until each of the first `replicas` replicas has stored a fragment. While one of them
/// does not answer, full copies on the others are correct.
fn push_coded(cluster: &Cluster, at: usize, replicas: usize) -> String {
    let all: Vec<usize> = (0..replicas).collect();
    wait_for("an upload in which all replicas took part", || {
        Some(push(cluster, at)).filter(|artifact| spread_over(cluster, artifact, &all))
    })
}

/// Reads the artifact from one replica only. A client would ask the leader if this replica cannot
/// serve it.
fn read_from(cluster: &Cluster, at: usize, artifact: &str) {
    let node = cluster.replicas[at].node;
    let stub = cluster.stub(at);
    let bytes = wait_for("an answer of the replica", || match streamed(&stub, artifact) {
        Ok(bytes) => Some(bytes),
        Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::UNAVAILABLE => None,
        Err(error) => panic!("replica {node} cannot give it: {error}"),
    });
    assert!(bytes == content(), "replica {node} returned other bytes");
}

fn streamed(stub: &Stub, artifact: &str) -> Result<Vec<u8>, Error> {
    let request = GetArtifactRequest { artifact: artifact.to_owned(), ..Default::default() };
    let option = CallOption::default().timeout(crate::harness::WAIT_TIMEOUT);
    let mut stream = stub.server_streaming(&GET_ARTIFACT.method, &request, option)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = block_on(stream.try_next())? {
        bytes.extend_from_slice(chunk.get_data());
    }
    Ok(bytes)
}

fn read_from_all_that_run(cluster: &Cluster, artifact: &str) {
    for at in 0..cluster.replicas.len() {
        if cluster.pid(at).is_some() {
            // Recent commits may not be applied everywhere yet.
            cluster.wait_caught_up(at);
            read_from(cluster, at, artifact);
        }
    }
}

/// Returns the files of the artifact's fragments on one disk, by number.
fn fragments(cluster: &Cluster, at: usize, artifact: &str) -> BTreeMap<u32, PathBuf> {
    let folder = cluster.data_dir(at).join("blobs").join(artifact);
    let Ok(entries) = std::fs::read_dir(folder) else { return BTreeMap::new() };
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse().ok();
    entries.flatten().filter_map(|entry| Some((number(&entry.path())?, entry.path()))).collect()
}

/// Returns the total size of the artifact's fragments on all disks.
fn bytes_on_disks(cluster: &Cluster, artifact: &str) -> u64 {
    let files =
        (0..cluster.replicas.len()).flat_map(|at| fragments(cluster, at, artifact).into_values());
    files.map(|path| std::fs::metadata(path).expect("it is there").len()).sum()
}

/// Checks that the fragments take (k + m) / k of the artifact's size, plus at most 1 % for
/// checksums.
fn assert_size(cluster: &Cluster, artifact: &str, k: u64, m: u64) {
    let bytes = bytes_on_disks(cluster, artifact);
    let coded = ARTIFACT_BYTES as u64 * (k + m) / k;
    assert!(
        (coded..coded + coded / 100).contains(&bytes),
        "{bytes} on the disks, {coded} is {k}+{m}"
    );
    assert!(bytes < ARTIFACT_BYTES as u64 * (m + 1), "less than copies");
}

/// Whether each of these replicas has exactly one fragment, and all fragments are different.
fn spread_over(cluster: &Cluster, artifact: &str, replicas: &[usize]) -> bool {
    let held: Vec<Vec<u32>> = replicas
        .iter()
        .map(|at| {
            fragments(cluster, *at, artifact).into_keys().map(|number| number & 255).collect()
        })
        .collect();
    let mut numbers: Vec<u32> = held.iter().flatten().copied().collect();
    numbers.sort_unstable();
    held.iter().all(|held| held.len() == 1) && numbers.into_iter().eq(0..replicas.len() as u32)
}

/// Replaces a lost replica with a new one. Returns the position of the new one.
fn replace(cluster: &mut Cluster, old: usize) -> usize {
    let new = cluster.add_joiner();
    cluster.start_replica(new);
    let old_node = cluster.replicas[old].node.to_string();
    let new_node = cluster.replicas[new].node.to_string();
    let raft = cluster.replicas[new].raft.clone();
    let client = cluster.replicas[new].client.clone();
    let place = ["--raft-address", &raft, "--client-address", &client];
    let (code, _, errors) =
        cluster.gridctl(&[&["member", "replace", &old_node, &new_node], &place[..]].concat());
    assert_eq!(code, 0, "{errors}");
    new
}

/// Loses `failures` replicas, reads the artifact from each remaining one, replaces the lost ones,
/// and loses as many again.
fn survives_repeated_failures(voters: usize, failures: usize) {
    let mut cluster = Cluster::start_steady(voters as u64, &[]);
    let leader = cluster.leader();
    let artifact = push_coded(&cluster, (leader + 1) % voters, voters);
    assert_size(&cluster, &artifact, (voters - failures) as u64, failures as u64);
    assert!(spread_over(&cluster, &artifact, &(0..voters).collect::<Vec<_>>()));
    // Include the replica that received the upload, because it may have a full copy besides its
    // fragment.
    let lost: Vec<usize> = (1..=failures).map(|step| (leader + step) % voters).collect();
    for at in &lost {
        cluster.kill(*at);
    }
    read_from_all_that_run(&cluster, &artifact);
    // An artifact that is uploaded now may be stored as full copies. It must be readable as well.
    let second = push(&cluster, leader);
    read_from_all_that_run(&cluster, &second);
    let mut voting: Vec<usize> = (0..voters).filter(|at| !lost.contains(at)).collect();
    for at in &lost {
        std::fs::remove_dir_all(cluster.data_dir(*at)).expect("its directory can be removed");
        voting.push(replace(&mut cluster, *at));
    }
    wait_for("its redundancy", || spread_over(&cluster, &artifact, &voting).then_some(()));
    assert_size(&cluster, &artifact, (voters - failures) as u64, failures as u64);
    let stay = cluster.leader();
    let next: Vec<usize> =
        voting.iter().copied().filter(|at| *at != stay && *at < voters).take(failures).collect();
    assert_eq!(next.len(), failures, "enough of the original replicas follow");
    for at in next {
        cluster.kill(at);
    }
    read_from_all_that_run(&cluster, &artifact);
    read_from_all_that_run(&cluster, &second);
}

#[test]
fn three_replicas_survive_repeated_loss_of_one_with_one_and_a_half_times_the_bytes() {
    survives_repeated_failures(3, 1);
}

#[test]
fn five_replicas_survive_repeated_loss_of_two_with_five_thirds_of_the_bytes() {
    survives_repeated_failures(5, 2);
}

#[test]
fn a_corrupt_or_missing_fragment_is_repaired_and_never_served() {
    let cluster = Cluster::start(3, &[]);
    let at = (cluster.leader() + 1) % 3;
    let artifact = push_coded(&cluster, (at + 1) % 3, 3);
    let (_, file) = fragments(&cluster, at, &artifact).pop_first().expect("it holds one");
    let whole = std::fs::read(&file).expect("readable");
    let restored =
        |what: &str| wait_for(what, || (std::fs::read(&file).ok()? == whole).then_some(()));
    for flipped in [1_000, whole.len() / 2, whole.len() - 3] {
        cluster.kill(at);
        let mut bytes = whole.clone();
        bytes[flipped] ^= 0x20;
        std::fs::write(&file, bytes).expect("writable");
        cluster.start_replica(at);
        read_from(&cluster, at, &artifact);
        restored("the fragment as it was");
    }
    // The fragment must be restored even if no client reads the artifact.
    cluster.kill(at);
    std::fs::remove_dir_all(file.parent().expect("its folder")).expect("removable");
    cluster.start_replica(at);
    restored("the deleted fragment");
}

#[test]
fn the_doctor_reports_a_fragment_until_it_is_repaired() {
    let cluster = Cluster::start(3, &[]);
    let artifact = push_coded(&cluster, 0, 3);
    let [first, second] =
        [0, 1].map(|at| fragments(&cluster, at, &artifact).pop_first().expect("it holds one").1);
    let whole = std::fs::read(&second).expect("readable");
    for (at, file) in [(0, &first), (1, &second)] {
        cluster.kill(at);
        std::fs::remove_file(file).expect("removable");
    }
    for at in [0, 1] {
        cluster.start_replica(at);
    }
    let wait_for_status = |status: &str| {
        wait_for(&format!("the status {status}"), || {
            let (_, output, _) = cluster.gridctl(&["cluster", "doctor", "--output", "json"]);
            let checks: Vec<serde_json::Value> = serde_json::from_str(&output).ok()?;
            checks
                .into_iter()
                .find(|check| check["check"] == "artifacts" && check["status"] == status)
        })
    };
    assert!(wait_for_status("problem")["finding"].to_string().contains("(artifacts: 1)"));
    std::fs::write(&second, whole).expect("writable");
    wait_for_status("ok");
    wait_for("the repaired fragment", || first.exists().then_some(()));
}

#[test]
fn artifacts_are_re_encoded_when_the_number_of_voters_changes() {
    let mut cluster = Cluster::start(3, &[]);
    let artifact = push_coded(&cluster, 0, 3);
    assert_size(&cluster, &artifact, 2, 1);
    for _ in 0..2 {
        let joiner = cluster.add_joiner();
        cluster.start_replica(joiner);
        cluster.add_learner(joiner);
        let all: Vec<u64> = cluster.replicas.iter().map(|it| it.node).collect();
        cluster.wait_for_voters(&all);
    }
    wait_for("the code of five", || {
        spread_over(&cluster, &artifact, &[0, 1, 2, 3, 4]).then_some(())
    });
    assert_size(&cluster, &artifact, 3, 2);
    read_from_all_that_run(&cluster, &artifact);
    let leader = cluster.leader();
    let one = (leader + 1) % 5;
    let other = (leader + 2) % 5;
    for at in [one, other] {
        cluster.kill(at);
    }
    read_from_all_that_run(&cluster, &artifact);
    for at in [one, other] {
        let node = cluster.replicas[at].node.to_string();
        // All three are needed for a majority, so leadership may be lost for a moment. A second
        // call continues the removal.
        wait_for("the removal", || {
            (cluster.gridctl(&["member", "rm", &node]).0 == 0).then_some(())
        });
        std::fs::remove_dir_all(cluster.data_dir(at)).expect("its directory can be removed");
    }
    let left: Vec<usize> = (0..5).filter(|at| ![one, other].contains(at)).collect();
    wait_for("the code of three", || spread_over(&cluster, &artifact, &left).then_some(()));
    assert_size(&cluster, &artifact, 2, 1);
    let at = left.iter().copied().find(|at| *at != cluster.leader()).expect("two follow");
    cluster.kill(at);
    read_from_all_that_run(&cluster, &artifact);
}

#[test]
fn an_artifact_can_be_verified_downloaded_and_deleted_by_name() {
    let cluster = Cluster::start_steady(3, &[]);
    let folder = tempfile::tempdir().expect("a folder");
    let source = folder.path().join("source");
    let target = folder.path().join("target");
    std::fs::write(&source, content()).expect("room for it");
    let path = |path: &PathBuf| path.display().to_string();
    let run = |args: &[&str]| cluster.gridctl(args);
    let (code, _, errors) = run(&["artifact", "push", &path(&source), "data/set"]);
    assert_eq!(code, 0, "{errors}");
    let (code, out, errors) = run(&["artifact", "verify", "data/set"]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(out.matches("SHA-256").count(), 3, "one line per replica: {out}");
    let (code, _, errors) = run(&["artifact", "get", "data/set", &path(&target)]);
    assert_eq!(code, 0, "{errors}");
    assert!(std::fs::read(&target).expect("it is there") == content());
    let (code, _, errors) = run(&["artifact", "get", "data/set"]);
    assert_eq!(code, 2, "{errors}");

    let (_, out, _) = run(&["artifact", "ls", "--output", "json"]);
    let all: serde_json::Value = serde_json::from_str(&out).expect("a list is JSON");
    let id = all[0]["artifact"].as_str().expect("the only one").to_owned();
    assert!(bytes_on_disks(&cluster, &id) > 0, "{all}");
    assert_eq!(run(&["artifact", "rm", "data/set"]).0, 0);
    let (code, _, errors) = run(&["artifact", "verify", "data/set"]);
    assert_eq!(code, 1, "{errors}");
    assert_eq!(run(&["artifact", "rm", "data/set"]).0, 1, "it is gone");
    wait_for("empty disks", || (bytes_on_disks(&cluster, &id) == 0).then_some(()));
    let (code, _, errors) = run(&["artifact", "push", &path(&source), "data/set"]);
    assert_eq!(code, 0, "the name is free: {errors}");
}
