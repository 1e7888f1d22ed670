//! Replicas that return after a long time, and disks that hang or fill up, while the group is in
//! use.

use raft::eraftpb::MessageType;

use super::sim::{Options, Sim};
use crate::limits::LOW_DISK_SPACE_APPEND_BYTES_MAX;
use crate::testing::MemoryDisk;
use crate::types::{MembershipChange, NodeId};

const SECOND: u64 = 1_000_000;
const VOTERS: [NodeId; 3] = [1, 2, 3];

fn lead(sim: &mut Sim) -> NodeId {
    assert!(sim.run_until(10 * SECOND, |sim| {
        sim.leader().is_some_and(|l| sim.core(l).status().applied > 1)
    }));
    sim.leader().expect("just seen")
}

fn another(than: NodeId) -> NodeId {
    if than == 1 { 2 } else { 1 }
}

/// Lets a follower return when the log no longer has what it lacks, under a steady load of a
/// proposal each millisecond. Returns the number of snapshots that it installed.
fn snapshots_until_caught_up(options: Options) -> u64 {
    let mut sim =
        Sim::bootstrap(3, Options { log_tail_entries: 20, flush_percent: 100, ..options }, &VOTERS);
    let leader = lead(&mut sim);
    let away = another(leader);
    sim.crash(away);
    for _ in 0..50 {
        sim.propose(leader);
        sim.run_for(SECOND / 10);
    }
    sim.start(away);
    for _ in 0..4_000 {
        sim.propose(leader);
        sim.run_for(SECOND / 1_000);
    }
    let ahead = sim.core(leader).status().commit;
    let behind = sim.core(away).status().commit;
    assert!(
        ahead > 500 && ahead - behind < ahead / 4,
        "the follower is at {behind}, the leader at {ahead}"
    );
    let snapshots = sim.history.snapshots;
    sim.check_end(&VOTERS);
    snapshots
}

#[test]
fn a_follower_needs_one_snapshot_although_the_transfer_outlasts_the_tail_of_the_log() {
    let snapshots = snapshots_until_caught_up(Options { delay_us: 10_000, ..Options::default() });
    assert!((1..=2).contains(&snapshots), "{snapshots} snapshots");
}

#[test]
fn a_snapshot_is_useful_although_making_it_outlasts_the_tail_of_the_log() {
    let snapshots =
        snapshots_until_caught_up(Options { build_us: SECOND / 5, ..Options::default() });
    assert!((1..=2).contains(&snapshots), "{snapshots} snapshots");
}

#[test]
fn the_log_is_kept_for_a_responsive_follower_up_to_a_limit() {
    for (kept_log_bytes_max, kept) in [(u64::MAX, true), (0, false)] {
        let options = Options {
            log_tail_entries: 20,
            flush_percent: 100,
            kept_log_bytes_max,
            ..Options::default()
        };
        let mut sim = Sim::bootstrap(4, options, &VOTERS);
        let leader = lead(&mut sim);
        let slow = another(leader);
        sim.run_for(SECOND);
        // It answers heartbeats, but takes no entries.
        sim.input(slow, |live| live.core.set_low_disk_space(true));
        let lacks = sim.core(slow).status().last + 1;
        sim.propose_bytes(leader, LOW_DISK_SPACE_APPEND_BYTES_MAX + 1);
        for _ in 0..100 {
            sim.run_for(SECOND / 20);
            sim.propose(leader);
        }
        let status = sim.core(leader).status();
        assert!(status.commit > lacks + 50, "the others are a majority");
        assert_eq!(
            status.first <= lacks,
            kept,
            "the log starts at {}, the follower lacks {lacks}",
            status.first
        );
        sim.input(slow, |live| live.core.set_low_disk_space(false));
        sim.check_end(&VOTERS);
    }
}

/// The simulator checks the size of each message.
#[test]
fn a_follower_gets_many_bytes_of_entries_in_small_messages() {
    let mut sim = Sim::bootstrap(5, Options::default(), &VOTERS);
    let leader = lead(&mut sim);
    let away = another(leader);
    sim.crash(away);
    for _ in 0..64 {
        sim.propose_bytes(leader, 128 << 10);
        sim.run_for(SECOND / 100);
    }
    sim.start(away);
    sim.check_end(&VOTERS);
    assert_eq!(sim.history.snapshots, 0, "the entries came from the log");
}

#[test]
fn a_leader_whose_disk_hangs_gives_up_leadership() {
    // If the request to campaign is lost, the leader must step down.
    for lose in [None, Some(MessageType::MsgTimeoutNow)] {
        let mut sim = Sim::bootstrap(6, Options::default(), &VOTERS);
        let stalled = lead(&mut sim);
        sim.run_for(SECOND);
        sim.hung.insert(stalled);
        sim.lose = lose;
        let mut last = 0;
        for _ in 0..300 {
            if let Some(leader) = sim.leader() {
                last = sim.propose(leader);
            }
            sim.run_for(SECOND / 100);
        }
        assert_ne!(sim.leader(), Some(stalled));
        let acked = sim.run_until(SECOND, |sim| sim.history.acked.contains_key(&last));
        assert!(acked, "the other two are a majority");
        sim.check_end(&VOTERS);
    }
}

#[test]
fn a_leader_whose_disk_hangs_stays_if_the_others_cannot_commit_without_it() {
    let mut sim = Sim::bootstrap(7, Options::default(), &VOTERS);
    let leader = lead(&mut sim);
    sim.crash(another(leader));
    sim.run_for(SECOND);
    sim.hung.insert(leader);
    let term = sim.core(leader).status().term;
    for _ in 0..300 {
        sim.propose(leader);
        sim.run_for(SECOND / 100);
    }
    let status = sim.core(leader).status();
    assert_eq!((sim.leader(), status.term, status.transferred), (Some(leader), term, false));
    sim.check_end(&VOTERS);
}

#[test]
fn a_group_commits_although_the_disks_of_a_majority_are_almost_full() {
    let mut sim = Sim::bootstrap(8, Options::default(), &VOTERS);
    let leader = lead(&mut sim);
    sim.run_for(SECOND);
    let low: Vec<NodeId> = VOTERS.into_iter().filter(|node| *node != leader).collect();
    // The leader learns it only after it has sent the large entry.
    for node in &low {
        sim.input(*node, |live| live.core.set_low_disk_space(true));
    }
    sim.propose_bytes(leader, 3 * LOW_DISK_SPACE_APPEND_BYTES_MAX);
    sim.run_for(SECOND / 2);
    assert!(sim.core(leader).status().lacks_disk_space, "it must refuse new data");
    let deletion = sim.propose(leader);
    let acked = sim.run_until(SECOND, |sim| sim.history.acked.contains_key(&deletion));
    assert!(acked, "a deletion must get through");
    sim.input(low[0], |live| live.core.set_low_disk_space(false));
    sim.run_for(SECOND);
    assert!(!sim.core(leader).status().lacks_disk_space, "two replicas with space are a majority");
    // The other disk is protected again.
    let before = sim.core(low[1]).status().last;
    sim.propose_bytes(leader, 3 * LOW_DISK_SPACE_APPEND_BYTES_MAX);
    sim.run_for(SECOND);
    assert_eq!(sim.core(low[1]).status().last, before);
    sim.input(low[1], |live| live.core.set_low_disk_space(false));
    sim.check_end(&VOTERS);
}

#[test]
fn leadership_moves_to_a_replica_with_disk_space() {
    let mut sim = Sim::bootstrap(9, Options::default(), &VOTERS);
    let leader = lead(&mut sim);
    let others: Vec<NodeId> = VOTERS.into_iter().filter(|node| *node != leader).collect();
    // Without this, the lower id wins.
    for node in [leader, others[0]] {
        sim.input(node, |live| live.core.set_low_disk_space(true));
    }
    sim.run_for(SECOND);
    let ticket = sim.ticket();
    sim.input(leader, |live| live.core.transfer(ticket, None));
    assert!(sim.run_until(SECOND, |sim| sim.leader() == Some(others[1])));
}

#[test]
fn a_distant_learner_is_promoted_under_load() {
    let mut sim = Sim::bootstrap(10, Options { delay_us: 100, ..Options::default() }, &VOTERS);
    let leader = lead(&mut sim);
    sim.distant.insert(4);
    sim.add(4, MemoryDisk::default());
    sim.change(leader, MembershipChange::AddLearner { node: 4 }, b"far away");
    let mut least_lag = u64::MAX;
    for _ in 0..3_000 {
        sim.propose(leader);
        sim.run_for(SECOND / 1_000);
        let status = sim.core(leader).status();
        let matched = status
            .progress
            .iter()
            .find(|(node, _, _)| *node == 4)
            .map_or(0, |(_, matched, _)| *matched);
        if matched > 0 {
            least_lag = least_lag.min(status.commit - matched);
        }
    }
    assert!(least_lag > 64, "it lacked only {least_lag} entries at some time");
    assert_eq!(sim.core(leader).status().conf.voters, [1, 2, 3, 4]);
    sim.check_end(&[1, 2, 3, 4]);
}

#[test]
fn a_distant_standby_replaces_a_voter_under_load() {
    let mut sim = Sim::bootstrap(13, Options::default(), &VOTERS);
    let leader = lead(&mut sim);
    let old = another(leader);
    sim.distant.insert(4);
    sim.add(4, MemoryDisk::default());
    sim.change(leader, MembershipChange::AddStandby { node: 4 }, b"far away");
    let load = |sim: &mut Sim| {
        sim.propose(leader);
        sim.run_for(SECOND / 1_000);
    };
    let mut waits = 0;
    while !sim.core(leader).status().caught_up.contains(&4) {
        load(&mut sim);
        waits += 1;
        assert!(waits < 10_000, "it never counts as caught up");
    }
    let status = sim.core(leader).status();
    assert!(
        status.progress.iter().any(|(node, matched, _)| *node == 4 && *matched < status.applied)
    );
    let ticket = sim.change(leader, MembershipChange::Replace { old, new: 4 }, b"");
    (0..1_000).for_each(|_| load(&mut sim));
    assert!(sim.history.changes[&ticket].is_ok(), "{:?}", sim.history.changes[&ticket]);
    let left: Vec<NodeId> = [1, 2, 3, 4].into_iter().filter(|node| *node != old).collect();
    assert_eq!(sim.core(leader).status().conf.voters, left);
    sim.check_end(&left);
}

#[test]
fn a_replica_whose_connection_breaks_again_and_again_does_not_raise_the_term() {
    let mut sim = Sim::bootstrap(14, Options::default(), &VOTERS);
    let leader = lead(&mut sim);
    let term = sim.core(leader).status().term;
    let flapping = another(leader);
    for _ in 0..100 {
        let others = VOTERS.into_iter().filter(|node| *node != flapping);
        sim.cut = others.flat_map(|node| [(node, flapping), (flapping, node)]).collect();
        // Longer than several election timeouts.
        sim.run_for(SECOND);
        sim.cut.clear();
        sim.propose(leader);
        sim.run_for(SECOND / 10);
    }
    sim.check_end(&VOTERS);
    assert_eq!((sim.leader(), sim.core(leader).status().term), (Some(leader), term));
}
