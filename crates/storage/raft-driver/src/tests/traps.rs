//! One test for each defect or surprise of raft-rs 0.7 that the driver works around.

use bytes::Bytes;
use raft::eraftpb::{ConfChangeType, MessageType};

use super::alone::{SteppedCore, append, change_entry, entry, message, snapshot_message, voters};
use super::sim::{Options, Sim};
use crate::core::conf::single;
use crate::core::{Core, CoreConfig, Dropped};
use crate::error::{ProposeError, ReadError, StartError};
use crate::limits::{LOW_DISK_SPACE_APPEND_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::testing::MemoryDisk;
use crate::types::{ConfState, MembershipChange, NodeId, Role, SnapshotMeta};

const SECOND: u64 = 1_000_000;

fn lead(sim: &mut Sim) -> NodeId {
    assert!(sim.run_until(10 * SECOND, |sim| {
        sim.leader().is_some_and(|l| sim.core(l).status().applied > 1)
    }));
    sim.leader().expect("just seen")
}

#[test]
fn the_empty_entry_that_leaves_a_joint_configuration_is_applied() {
    let mut sim = Sim::bootstrap(1, Options::default(), &[1, 2, 3]);
    sim.add(4, MemoryDisk::default());
    let leader = lead(&mut sim);
    let gone = *[1, 2, 3].iter().find(|node| **node != leader).expect("two others");
    let stay: Vec<NodeId> = [1, 2, 3, 4].into_iter().filter(|node| *node != gone).collect();
    sim.input(leader, |live| {
        let changes =
            vec![single(4, ConfChangeType::AddNode), single(gone, ConfChangeType::RemoveNode)];
        live.core.propose_changes(changes, Bytes::new()).expect("no other change is under way");
    });
    let left = sim.run_until(10 * SECOND, |sim| {
        let there = |conf: &ConfState| conf.voters == stay && !conf.is_joint();
        sim.conf_everywhere(&stay, there)
    });
    assert!(left, "the joint configuration is left on every replica");
    sim.nodes.remove(&gone);
    sim.check_end(&stay);
}

#[test]
fn a_group_grows_from_one_to_three_during_crashes() {
    for seed in 1..=40 {
        let options = Options { sync_us: 30_000, ..Options::default() };
        let mut sim = Sim::bootstrap(seed, options, &[1]);
        sim.add(2, MemoryDisk::default());
        sim.add(3, MemoryDisk::default());
        for _ in 0..100 {
            sim.run_for(100_000);
            if sim.rng.percent(15) {
                sim.crash(1);
                sim.start(1);
            }
            if let Some(leader) = sim.leader() {
                sim.propose(leader);
                sim.change(leader, MembershipChange::AddLearner { node: 2 }, b"two");
                sim.change(leader, MembershipChange::AddLearner { node: 3 }, b"three");
            }
        }
        sim.run_for(10 * SECOND);
        let all = [1, 2, 3];
        assert!(
            sim.conf_everywhere(&all, |conf| conf.voters == all),
            "seed {seed}: all three vote"
        );
        sim.check_end(&all);
    }
}

#[test]
fn two_replicas_that_campaign_at_the_same_time_do_not_split_the_vote() {
    for (has_longer_log, winner) in [(None, 1), (Some(1), 1), (Some(2), 2)] {
        let mut pair = [1, 2].map(|node| {
            let mut replica = SteppedCore::open(node, MemoryDisk::bootstrapped(&[1, 2, 3]));
            if has_longer_log == Some(node) {
                replica.step(&append(3, node, 1, (1, 1), 1, vec![entry(2, 1)]));
                replica.settle();
            }
            while replica.status().role != Role::Candidate {
                replica.core.tick();
            }
            replica.settle();
            replica
        });
        // Replica 3 is dead. The messages of the others cross, and no time passes.
        for _ in 0..4 {
            let sent: Vec<_> =
                pair.iter_mut().flat_map(|replica| std::mem::take(&mut replica.sent)).collect();
            for crossing in sent.iter().filter(|crossing| crossing.to != 3) {
                pair[crossing.to as usize - 1].step(crossing);
            }
            pair.iter_mut().for_each(SteppedCore::settle);
        }
        assert_eq!(pair[winner - 1].status().role, Role::Leader, "longer log: {has_longer_log:?}");
    }
}

#[test]
fn a_single_voter_sends_no_message_of_a_term_that_is_not_durable() {
    let disk = MemoryDisk::bootstrapped(&[1]);
    let mut one = SteppedCore::open(1, disk);
    // It becomes leader and adds a learner.
    (0..50).for_each(|_| one.core.tick());
    one.settle();
    one.core.change(1, &MembershipChange::AddLearner { node: 2 }, Bytes::new());
    one.settle();
    assert_eq!(one.status().conf.learners, [2]);
    // After a restart it becomes leader at once, in a new term that is not durable yet.
    let all = one.disk.unsynced();
    one.disk.crash(all);
    let mut one = SteppedCore::open(1, one.disk.clone());
    one.settle();
    assert_eq!(one.status().conf.learners, [2]);
    (0..50).for_each(|_| one.core.tick());
    one.drain();
    let term = one.status().term;
    assert_eq!(one.status().role, Role::Leader);
    assert!(one.disk.durable().0.term < term, "the fsync has not finished");
    assert!(one.sent.iter().all(|m| m.term < term), "no message of the new term is sent");
    one.synced();
    one.drain();
    (0..4).for_each(|_| one.core.tick());
    one.settle();
    assert!(one.sent.iter().any(|m| m.term == term && m.to == 2), "after the fsync it is sent");
}

#[test]
fn a_late_change_does_not_modify_the_configuration_of_a_newer_snapshot() {
    let mut three = SteppedCore::open(3, MemoryDisk::bootstrapped(&[1, 2, 3]));
    let gone = change_entry(3, 2, 2, ConfChangeType::RemoveNode);
    three.step(&append(1, 3, 2, (1, 1), 3, vec![entry(2, 2), gone]));
    three.drain();
    three.synced();
    let late = three.run_tasks();
    assert_eq!(late.len(), 1, "the change is applied, but not reported");
    // Then replica 2 is added again, and a snapshot includes that.
    let meta = SnapshotMeta { index: 20, term: 2, conf: voters(&[1, 2, 3]) };
    let staged = snapshot_message(1, &three, 2, &meta);
    three.core.step(&staged);
    three.drain();
    for applied in late {
        three.core.applied(applied);
    }
    assert_eq!(three.status().conf, voters(&[1, 2, 3]));
    three.settle();
    assert_eq!((three.status().conf, three.status().applied), (voters(&[1, 2, 3]), 20));
}

#[test]
fn no_campaign_starts_until_an_install_is_applied() {
    let mut three = SteppedCore::open(3, MemoryDisk::bootstrapped(&[1, 2, 3]));
    let meta = SnapshotMeta { index: 20, term: 2, conf: voters(&[1, 2, 3]) };
    let staged = snapshot_message(1, &three, 2, &meta);
    three.core.step(&staged);
    let timeout_now = message(MessageType::MsgTimeoutNow, 1, 3, 2);
    let campaigns = |alone: &SteppedCore| {
        alone.sent_of(MessageType::MsgRequestVote) + alone.sent_of(MessageType::MsgRequestPreVote)
    };
    for stage in ["written", "durable"] {
        three.step(&timeout_now);
        (0..200).for_each(|_| three.core.tick());
        three.drain();
        assert_eq!(campaigns(&three), 0, "a campaign while the snapshot is only {stage}");
        three.synced();
    }
    assert_eq!(three.core.dropped().get(&Dropped::TimeoutNow), Some(&2));
    three.settle();
    assert_eq!(three.status().applied, 20);
    three.step(&timeout_now);
    three.settle();
    assert!(campaigns(&three) > 0, "after the install it may campaign");
}

#[test]
fn a_single_voter_does_not_campaign_on_entries_that_are_not_durable() {
    let mut one = SteppedCore::open(1, MemoryDisk::bootstrapped(&[1, 2]));
    let gone = change_entry(3, 2, 2, ConfChangeType::RemoveNode);
    one.step(&append(2, 1, 2, (1, 1), 3, vec![entry(2, 2), gone]));
    one.settle();
    assert_eq!(one.status().conf, voters(&[1]), "it is the only voter");
    one.step(&append(2, 1, 2, (3, 2), 3, vec![entry(4, 2)]));
    (0..200).for_each(|_| one.core.tick());
    one.drain();
    one.step(&message(MessageType::MsgTimeoutNow, 2, 1, 2));
    (0..200).for_each(|_| one.core.tick());
    assert_eq!(one.status().role, Role::Follower);
    one.settle();
    (0..200).for_each(|_| one.core.tick());
    one.settle();
    assert_eq!(one.status().role, Role::Leader);
}

#[test]
fn a_single_voter_keeps_acknowledged_proposals_over_restarts() {
    for seed in 1..=30 {
        let options = Options {
            sync_us: 20_000,
            flush_percent: 5,
            log_tail_entries: 10,
            ..Options::default()
        };
        let mut sim = Sim::bootstrap(seed, options, &[1]);
        for _ in 0..200 {
            sim.run_for(40_000);
            for _ in 0..3 {
                sim.propose(1);
            }
            sim.read(1);
            if sim.rng.percent(5) {
                sim.crash(1);
                sim.start(1);
            }
        }
        assert!(
            sim.history.acked.len() > 100 && sim.history.reads > 10,
            "seed {seed} does something"
        );
        sim.check_end(&[1]);
    }
}

#[test]
fn a_removed_leader_steps_down_and_another_replica_leads() {
    for kind in [ConfChangeType::RemoveNode, ConfChangeType::AddLearnerNode] {
        // Some entries are not durable yet when the removal is applied.
        let mut sim =
            Sim::bootstrap(3, Options { sync_us: 30_000, ..Options::default() }, &[1, 2, 3]);
        let leader = lead(&mut sim);
        // `change` refuses this. It can still happen if leadership moves during a removal.
        sim.input(leader, |live| {
            live.core
                .propose_changes(vec![single(leader, kind)], Bytes::new())
                .expect("no other change");
        });
        let others: Vec<NodeId> = [1, 2, 3].into_iter().filter(|node| *node != leader).collect();
        for _ in 0..1000 {
            sim.run_for(1_000);
            if let Some(at) = sim.leader() {
                sim.propose(at);
            }
        }
        let moved = sim.run_until(10 * SECOND, |sim| sim.leader().is_some_and(|now| now != leader));
        assert!(moved, "{kind:?}: another replica leads");
        assert_ne!(sim.core(leader).status().role, Role::Leader);
        assert!(sim.conf_everywhere(&others, |conf| conf.voters == others));
    }
}

#[test]
fn a_late_rejection_does_not_move_next_below_matched() {
    let mut sim = Sim::bootstrap(2, Options::default(), &[1, 2, 3]);
    let leader = lead(&mut sim);
    for _ in 0..20 {
        sim.propose(leader);
        sim.run_for(20_000);
    }
    sim.run_for(SECOND);
    let follower = if leader == 1 { 2 } else { 1 };
    let term = sim.core(leader).status().term;
    let (matched, _) = sim.core(leader).progress_of(follower).expect("a member");
    assert!(matched > 5);
    for (index, hint, hint_term) in
        [(matched, 0, 0), (matched, 1, 1), (matched + 1, 1, 1), (2, 1, 1)]
    {
        let mut late = message(MessageType::MsgAppendResponse, follower, leader, term);
        late.index = index;
        late.reject = true;
        late.reject_hint = hint;
        late.log_term = hint_term;
        sim.input(leader, |live| {
            live.core.unreachable(follower);
            live.core.step(&super::alone::wrap(&late, None));
        });
        let (matched, next) = sim.core(leader).progress_of(follower).expect("a member");
        assert!(
            next > matched,
            "rejection of {index} with hint {hint}: next {next} is not above match {matched}"
        );
    }
    sim.check_end(&[1, 2, 3]);
}

#[test]
fn a_replica_that_lost_the_end_of_its_log_does_not_vote() {
    let mut three = SteppedCore::open(3, MemoryDisk::bootstrapped(&[1, 2, 3]));
    let mut heartbeat = message(MessageType::MsgHeartbeat, 1, 3, 2);
    heartbeat.commit = 50;
    three.step(&heartbeat);
    assert!(three.core.is_distrusted());
    let mut ask = message(MessageType::MsgRequestVote, 2, 3, 3);
    ask.index = 60;
    ask.log_term = 2;
    three.step(&ask);
    (0..200).for_each(|_| three.core.tick());
    three.settle();
    assert_eq!(three.sent.len(), 0, "no vote, no campaign");
    assert_eq!(three.core.dropped().get(&Dropped::LostLog), Some(&1));
    assert_eq!(three.core.dropped().get(&Dropped::Distrusted), Some(&1));
}

#[test]
fn a_heartbeat_of_an_old_leader_does_not_make_the_log_distrusted() {
    let mut three = SteppedCore::open(3, MemoryDisk::bootstrapped(&[1, 2, 3]));
    three.step(&append(2, 3, 5, (1, 1), 1, vec![entry(2, 5)]));
    three.settle();
    let mut heartbeat = message(MessageType::MsgHeartbeat, 1, 3, 4);
    heartbeat.commit = 50;
    three.step(&heartbeat);
    assert!(!three.core.is_distrusted());
}

#[test]
fn a_follower_refuses_proposals_and_reads() {
    let mut three = SteppedCore::open(3, MemoryDisk::bootstrapped(&[1, 2, 3]));
    three.step(&message(MessageType::MsgHeartbeat, 1, 3, 2));
    three.core.propose(1, Bytes::from_static(b"x"));
    three.core.propose(2, Bytes::from(vec![0; PAYLOAD_BYTES_MAX + 1]));
    three.core.read(3);
    three.core.confirm_leadership(4);
    let effects = three.core.drain().expect("memory does not fail");
    assert_eq!(
        effects.refused,
        [(1, ProposeError::NotLeader { leader: 1 }), (2, ProposeError::TooLarge)]
    );
    let refused = Err(ReadError::NotLeader { leader: 1 });
    assert_eq!(effects.reads, [(3, refused.clone()), (4, refused)]);
    assert!(effects.send.iter().all(|m| m.snapshot.is_none()) && effects.apply.is_empty());
}

#[test]
fn stale_reports_are_ignored() {
    let mut one = SteppedCore::open(1, MemoryDisk::bootstrapped(&[1]));
    (0..50).for_each(|_| one.core.tick());
    one.settle();
    let applied = one.status().applied;
    assert!(applied > 1);
    one.core.applied(crate::core::ApplyReport { index: 1, ..Default::default() });
    one.core.synced(1);
    one.core.synced(0);
    one.settle();
    assert_eq!(one.status().applied, applied);
}

#[test]
fn proposals_are_packed_while_an_fsync_is_under_way() {
    let mut one = SteppedCore::open(1, MemoryDisk::bootstrapped(&[1]));
    (0..50).for_each(|_| one.core.tick());
    one.settle();
    one.core.propose(1, Bytes::from_static(b"first"));
    let first = one.core.drain().expect("memory does not fail");
    assert_eq!(first.proposed.len(), 1, "when idle it is sent at once");
    for ticket in 2..=50 {
        one.core.propose(ticket, Bytes::from_static(b"more"));
    }
    assert_eq!(
        one.core.drain().expect("memory does not fail").proposed,
        [],
        "they wait for the fsync"
    );
    let all = one.disk.unsynced();
    one.disk.sync(all);
    one.core.synced(first.sync.expect("an entry must be synced").ready_number);
    let packed = one.core.drain().expect("memory does not fail").proposed;
    assert_eq!(packed.len(), 1);
    assert_eq!(packed[0].tickets, (2..=50).collect::<Vec<_>>());
}

#[test]
fn an_empty_replica_never_campaigns_and_an_inconsistent_start_is_refused() {
    let mut empty = SteppedCore::open(9, MemoryDisk::default());
    (0..1000).for_each(|_| empty.core.tick());
    empty.settle();
    assert_eq!((empty.sent.len(), empty.status().role), (0, Role::Follower));

    let disk = MemoryDisk::bootstrapped(&[1]);
    let mut one = SteppedCore::open(1, disk.clone());
    (0..50).for_each(|_| one.core.tick());
    one.settle();
    assert!(one.status().commit > 1);
    // The tables are newer than the log.
    crate::traits::StateMachine::request_flush(&mut one.into_machine());
    disk.crash(usize::MAX);
    disk.lose_after(1);
    let (log, _) = disk.open();
    let refused = Core::new(CoreConfig::new(1), log, slog::Logger::root(slog::Discard, slog::o!()));
    assert!(matches!(refused, Err(StartError::Inconsistent(_))));
}

#[test]
fn a_follower_with_a_full_disk_drops_appends_until_it_has_space() {
    let mut sim = Sim::bootstrap(1, Options::default(), &[1, 2, 3]);
    let leader = lead(&mut sim);
    let full = *[1, 2, 3].iter().find(|node| **node != leader).expect("two others");
    sim.run_for(SECOND);
    let before = sim.core(full).status().last;
    sim.input(full, |live| live.core.set_low_disk_space(true));
    sim.propose_bytes(leader, LOW_DISK_SPACE_APPEND_BYTES_MAX + 1);
    sim.run_for(5 * SECOND);
    assert!(sim.core(leader).status().commit > before, "the others are a majority");
    assert_eq!(sim.core(full).status().last, before, "nothing was written there");
    assert_eq!(sim.leader(), Some(leader), "it still answers heartbeats");
    assert!(sim.core(full).dropped().get(&Dropped::LowDiskSpace).is_some_and(|count| *count > 0));
    sim.input(full, |live| live.core.set_low_disk_space(false));
    assert!(sim.run_until(10 * SECOND, |sim| sim.core(full).status().last
        == sim.core(leader).status().last));
    sim.check_end(&[1, 2, 3]);
}

#[test]
fn a_group_with_full_disks_still_commits_small_entries() {
    let mut sim = Sim::bootstrap(1, Options::default(), &[1, 2, 3]);
    let leader = lead(&mut sim);
    for node in [1, 2, 3] {
        sim.input(node, |live| live.core.set_low_disk_space(true));
    }
    let before = sim.core(leader).status().commit;
    sim.propose(leader);
    assert!(
        sim.run_until(10 * SECOND, |sim| sim.core(leader).status().commit > before),
        "a deletion must get through"
    );
}

#[test]
fn a_follower_responds_to_heartbeats_while_its_disk_is_busy_but_not_while_it_hangs() {
    let mut follower = SteppedCore::open(2, MemoryDisk::bootstrapped(&[1, 2, 3]));
    let responds = |follower: &mut SteppedCore| {
        follower.sent.clear();
        follower.step(&message(MessageType::MsgHeartbeat, 1, 2, 5));
        follower.drain();
        assert_eq!(follower.sent_of(MessageType::MsgAppendResponse), 0, "no entry is durable");
        follower.sent_of(MessageType::MsgHeartbeatResponse) == 1
    };
    assert!(!responds(&mut follower), "the term is not durable");
    follower.settle();

    follower.step(&append(1, 2, 5, (1, 1), 1, vec![entry(2, 5)]));
    follower.drain();
    for _ in 0..=CoreConfig::new(2).fsync_ticks_max {
        assert!(responds(&mut follower), "the disk is busy");
        follower.core.tick();
    }
    assert!(!responds(&mut follower), "the disk hangs");
    follower.synced();
    assert_eq!(follower.sent_of(MessageType::MsgAppendResponse), 1);
    assert!(responds(&mut follower));
}
