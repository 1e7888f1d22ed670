//! Tests what read leases rely on: while a leader may count on the last quorum that answered it, no
//! other leader is elected. This holds during restarts, network faults and late messages.

use std::collections::BTreeMap;

use super::sim::{Options, Sim, TICK_US};
use crate::testing::MemoryDisk;
use crate::types::{ConfState, MembershipChange, NodeId, Role, Status, Term};

const VOTERS: [NodeId; 3] = [1, 2, 3];
const JOINER: NodeId = 4;
const ELECTION_TICKS: u64 = 20;
/// `Config::lease_max_ms` for these ticks.
const LEASE_US: u64 = (ELECTION_TICKS - 1) * TICK_US * 4 / 5;
const STEP_US: u64 = 2_000;

/// A read that asks a quorum, and so may start a lease.
struct PendingRead {
    node: NodeId,
    term: Term,
    conf: ConfState,
    at: u64,
}

struct Lease {
    term: Term,
    conf: ConfState,
    until: u64,
}

#[derive(Default)]
struct Leases {
    pending: BTreeMap<u64, PendingRead>,
    held: BTreeMap<NodeId, Lease>,
    /// Number of times that a valid lease was checked.
    checks: u64,
    /// Leaders elected during another's valid lease: (time, holder, elected).
    violations: Vec<(u64, NodeId, NodeId)>,
}

fn statuses(sim: &Sim) -> Vec<Status> {
    sim.nodes
        .values()
        .filter_map(|host| host.live.as_ref())
        .map(|live| live.core.status())
        .collect()
}

impl Leases {
    fn ask(&mut self, sim: &mut Sim) {
        for status in statuses(sim).into_iter().filter(|status| status.role == Role::Leader) {
            let at = sim.now;
            let ticket = sim.read(status.node);
            self.pending.insert(
                ticket,
                PendingRead { node: status.node, term: status.term, conf: status.conf, at },
            );
        }
    }

    /// Starts leases for answered reads, and checks that no replica with a valid lease has a rival.
    fn check(&mut self, sim: &mut Sim) {
        let statuses = statuses(sim);
        for (ticket, _) in std::mem::take(&mut sim.history.served) {
            let Some(pending) = self.pending.remove(&ticket) else { continue };
            let still = statuses.iter().any(|now| {
                now.node == pending.node && now.term == pending.term && now.role == Role::Leader
            });
            if still {
                let lease =
                    Lease { term: pending.term, conf: pending.conf, until: pending.at + LEASE_US };
                self.held.insert(pending.node, lease);
            }
        }
        for holder in &statuses {
            let Some(lease) = self.held.get(&holder.node) else { continue };
            let good = holder.role == Role::Leader
                && holder.term == lease.term
                && holder.conf == lease.conf
                && !holder.conf.is_joint()
                && !holder.transferred
                && sim.now < lease.until;
            if !good {
                continue;
            }
            self.checks += 1;
            let rival =
                statuses.iter().find(|other| other.role == Role::Leader && other.term > lease.term);
            self.violations.extend(rival.map(|rival| (sim.now, holder.node, rival.node)));
        }
    }
}

/// Runs one seed. Restarts are quick, because the risk is a voter that forgot its leader.
fn run(seed: u64, hold_votes: bool) -> Leases {
    let options =
        Options { loss_percent: seed % 5, double_percent: 3, hold_votes, ..Options::default() };
    let mut sim = Sim::bootstrap(seed, options, &VOTERS);
    let mut leases = Leases::default();
    for step in 0..3_000u64 {
        sim.run_for(STEP_US);
        leases.check(&mut sim);
        if step % 8 == 0 {
            leases.ask(&mut sim);
        }
        let node = 1 + sim.rng.below(3);
        if let (0, Some(leader)) = (step % 50, sim.leader()) {
            // An isolated replica must not fall behind, because no voter would elect it then.
            if sim.cut.is_empty() {
                sim.propose(leader);
            }
            if sim.rng.percent(5) {
                let ticket = sim.ticket();
                sim.input(leader, |live| live.core.transfer(ticket, None));
            }
        }
        if sim.rng.below(40) == 0 && sim.leader() != Some(node) {
            sim.crash(node);
            leases.held.remove(&node);
            sim.start(node);
        }
        if sim.rng.below(200) == 0 {
            // Cut one link only. A replica that does not hear the leader then keeps asking the
            // third for its vote.
            sim.cut.clear();
            if let Some(leader) = sim.leader().filter(|leader| *leader != node) {
                sim.cut.extend([(node, leader), (leader, node)]);
            }
        }
        if step == 1_000 {
            sim.add(JOINER, MemoryDisk::default());
        }
        if step > 1_000
            && sim.rng.below(200) == 0
            && let Some(leader) = sim.leader()
        {
            let change = match sim.rng.below(3) {
                0 => MembershipChange::AddLearner { node: JOINER },
                1 => MembershipChange::Remove { node: JOINER },
                _ => MembershipChange::Replace { old: node, new: JOINER },
            };
            sim.change(leader, change, b"");
        }
    }
    leases
}

#[test]
fn no_leader_is_elected_during_the_lease_of_another() {
    let mut checks = 0;
    for seed in 1..=120 {
        let leases = run(seed, true);
        assert!(leases.violations.is_empty(), "seed {seed}: {:?}", leases.violations);
        checks += leases.checks;
    }
    // Without leases, the test would prove nothing.
    assert!(checks > 50_000, "{checks} looks");
}

#[test]
fn without_the_vote_promise_a_restarted_voter_breaks_a_lease() {
    assert!(
        (1..=120).any(|seed| !run(seed, false).violations.is_empty()),
        "the check above detects nothing"
    );
}

#[test]
fn a_leader_knows_the_longest_lease_that_is_safe_with_every_voter() {
    let mut sim = Sim::bootstrap(1, Options::default(), &VOTERS);
    assert!(sim.run_until(10_000_000, |sim| sim.leader().is_some()));
    sim.run_for(1_000_000);
    let leader = sim.leader().expect("it stays");
    // The simulated replicas have leases of 100, 200 and 300 ms.
    assert_eq!(sim.core(leader).status().lease_max_ms, 100);
}
