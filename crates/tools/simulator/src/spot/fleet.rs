//! The machines of a trace, and the loop that advances their time.

use std::collections::BTreeSet;
use std::ops::Range;

use raftgrid_controllers::{Config, Heartbeat, Input};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, Job, Node, WithdrawGradient};
use raftgrid_state_machine::{check_invariants, views};

use super::control_plane::{ControlPlane, IN_MEMORY, JOB};
use super::costs::Costs;
use super::trace::Trace;
use super::trainer::Trainer;

pub struct Outcome {
    /// The time of the steps in committed rounds, divided by the time of all machines.
    pub goodput: f64,
    /// At the end of the trace.
    pub job: Job,
}

/// Trains on the machines of the trace. Panics if `costs` has more shards than a job can have
/// trainers, or if an invariant of the state machine breaks.
pub fn replay(trace: &Trace, costs: Costs) -> Outcome {
    let mut coming = trace.stays.clone();
    coming.sort_by_key(|stay| std::cmp::Reverse(stay.start));
    let plane = ControlPlane::new(costs);
    let mut fleet = Fleet { plane, costs, coming, machines: Vec::new(), heartbeats: 0, sum: None };
    let end_ms = trace.end_ms();
    while fleet.plane.now_ms < end_ms {
        fleet.advance();
    }
    check_invariants(&fleet.plane.rows).expect("the invariants hold");
    let job = fleet.plane.job().take_job();
    let counted_ms = job.get_goodput().computing_ms;
    Outcome { goodput: counted_ms as f64 / trace.paid_ms().max(1) as f64, job }
}

struct Machine {
    node_id: String,
    leaves_ms: u64,
    trainer: Option<Trainer>,
}

impl Machine {
    fn heartbeat(&self) -> Heartbeat {
        let mut node = Node { node_id: self.node_id.clone(), ..Node::default() };
        node.mut_capacity().slots = 1;
        Heartbeat {
            node_id: self.node_id.clone(),
            boot_nonce: 1,
            held: self.trainer.iter().map(|it| (it.task_id.clone(), it.epoch)).collect(),
            node: Some(node),
            ..Heartbeat::default()
        }
    }

    fn take_task(&mut self, plane: &mut ControlPlane, costs: Costs) {
        let tasks = views::tasks_of_node(&plane.rows, &self.node_id).expect(IN_MEMORY);
        self.trainer = tasks.first().map(|row| Trainer::start(plane, row, costs));
    }
}

struct Sum {
    round: u64,
    due_ms: u64,
}

struct Fleet {
    plane: ControlPlane,
    costs: Costs,
    /// The stays that haven't begun, the earliest last.
    coming: Vec<Range<u64>>,
    machines: Vec<Machine>,
    heartbeats: u64,
    sum: Option<Sum>,
}

impl Fleet {
    /// Does all that is due now, and moves the time to the next event.
    fn advance(&mut self) {
        let now_ms = self.plane.now_ms;
        let heartbeat_ms = Config::lan().heartbeat_ms;
        self.follow_trace(now_ms);
        if now_ms.is_multiple_of(heartbeat_ms) {
            self.send_heartbeats();
        }
        let live: BTreeSet<u64> = self.trainers().map(|trainer| trainer.epoch).collect();
        for machine in &mut self.machines {
            match &mut machine.trainer {
                Some(trainer) if trainer.has_ended => machine.trainer = None,
                Some(trainer) => trainer.advance(&mut self.plane, &live),
                None => machine.take_task(&mut self.plane, self.costs),
            }
        }
        if let Some(sum) = self.sum.take_if(|sum| sum.due_ms <= now_ms) {
            self.end_sum(sum.round, &live);
        }
        if let Some(round) = self.plane.step() {
            self.sum.get_or_insert(Sum { round, due_ms: now_ms + self.costs.sync_ms() });
        }
        let control_ms = self.plane.wake_ms.min((now_ms + 1).next_multiple_of(heartbeat_ms));
        let others =
            self.trainers().map(Trainer::due_ms).chain(self.sum.iter().map(|it| it.due_ms));
        self.plane.now_ms = others.fold(control_ms, u64::min).max(now_ms + 1);
    }

    fn trainers(&self) -> impl Iterator<Item = &Trainer> {
        self.machines.iter().filter_map(|machine| machine.trainer.as_ref())
    }

    fn follow_trace(&mut self, now_ms: u64) {
        while let Some(stay) = self.coming.pop_if(|stay| stay.start <= now_ms) {
            let node_id = format!("machine-{}", self.coming.len());
            self.machines.push(Machine { node_id, leaves_ms: stay.end, trainer: None });
        }
        self.machines.retain(|machine| machine.leaves_ms > now_ms);
    }

    fn send_heartbeats(&mut self) {
        for machine in &mut self.machines {
            if let Some(trainer) = machine.trainer.as_mut().filter(|_| self.costs.is_elastic) {
                trainer.end_if_stopped(&mut self.plane);
            }
            self.heartbeats += 1;
            let heartbeat = machine.heartbeat();
            self.plane.inputs.push(Input::Heartbeat { ticket: self.heartbeats, heartbeat });
        }
        self.plane.inputs.push(Input::QuorumConfirmed { ticket: self.heartbeats });
    }

    /// The sum succeeds if all holders are alive. Otherwise the lost gradients are withdrawn.
    fn end_sum(&mut self, round: u64, live: &BTreeSet<u64>) {
        let mut lost = views::contributions(&self.plane.rows, JOB, round).expect(IN_MEMORY);
        lost.retain(|row| row.has_holder() && !live.contains(&row.epoch));
        if lost.is_empty() {
            let result = Ok(Box::new(self.plane.next_model(round)));
            self.plane.inputs.push(Input::Aggregated { job_id: JOB.to_owned(), round, result });
        }
        for row in lost {
            self.plane.propose(Kind::withdraw_gradient(WithdrawGradient {
                job_id: JOB.to_owned(),
                round,
                shard: row.shard,
                position: row.position,
                ..WithdrawGradient::default()
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;
    const END_MS: u64 = 8 * MINUTE_MS;
    /// Those of `make bench-goodput`.
    const COSTS: Costs = Costs {
        shards: 8,
        parameters: 5e5,
        bits_per_s: 1e9,
        step_ms: 4_000,
        start_ms: 500,
        is_elastic: false,
    };

    fn assert_goodput(stays: Vec<Range<u64>>, expected: Range<f64>) {
        let Outcome { goodput, job } = replay(&Trace { stays }, COSTS);
        assert!(expected.contains(&goodput), "{goodput}: {:?}", job.get_goodput());
    }

    #[test]
    fn an_elastic_job_goes_on_without_any_one_machine() {
        for lost in [0, 7] {
            let mut stays = vec![0..END_MS; 8];
            stays[lost].end = MINUTE_MS;
            let Outcome { goodput, .. } =
                replay(&Trace { stays }, Costs { is_elastic: true, ..COSTS });
            assert!((0.93..0.98).contains(&goodput), "{goodput}");
        }
    }

    #[test]
    fn calm_machines_keep_computing() {
        assert_goodput(vec![0..END_MS; 8], 0.95..0.98);
    }

    #[test]
    fn each_minute_a_machine_is_away_for_ten_seconds() {
        let losses = (0..8).map(|number| number * MINUTE_MS + MINUTE_MS / 2);
        let stays = losses.flat_map(|at_ms| [0..at_ms, at_ms + 10_000..END_MS]);
        assert_goodput(stays.collect(), 0.78..0.87);
    }
}
