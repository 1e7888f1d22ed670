//! Puts a client's command between a controller's view and its proposal. These tests use the real
//! state machine.

use raftgrid_controllers::limits::{
    BUNDLE_UNUSED_MS, DELETIONS_PER_STEP_MAX, LOG_KEPT_MS, RETENTION_MS_DEFAULT,
};
use raftgrid_controllers::{Action, Config, Control, Heartbeat, Input};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{MemRows, apply, check_invariants, command, encode_batch, views};

use crate::steps::world::CLUSTER_MS;

const NODE: &str = "node";

struct Leader {
    rows: MemRows,
    control: Control,
    index: u64,
    now: u64,
    /// Whether the node sends a heartbeat in each step.
    is_node_alive: bool,
}

impl Leader {
    fn new() -> Self {
        let control = Control::new(Config::local(), 0);
        let mut leader =
            Self { rows: MemRows::default(), control, index: 0, now: 0, is_node_alive: true };
        leader.control.load(&leader.rows).expect("memory");
        while leader.control.load_more(&leader.rows).expect("memory") {}
        let mut register = RegisterNode::new();
        register.mut_node().node_id = NODE.into();
        leader.ok(Kind::register_node(register));
        leader.step(0);
        leader
    }

    fn run(&mut self, commands: Vec<Command>) -> Vec<CommandReply> {
        self.index += 1;
        let payload = encode_batch(CLUSTER_MS + self.now, commands);
        let mut applied = apply(&self.rows, self.index, &[payload]).expect("the entry applies");
        self.rows.write(&applied.changes);
        applied
            .changes
            .iter()
            .for_each(|change| self.control.fold(change).expect("rows can be decoded"));
        applied.replies.remove(0)
    }

    #[track_caller]
    fn ok(&mut self, kind: Kind) -> u64 {
        let reply = self.run(vec![command(kind)]).remove(0);
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
        reply.number
    }

    /// Lets time pass, and returns the proposals of one step.
    fn step(&mut self, passed_ms: u64) -> Vec<(u64, Vec<Command>)> {
        self.now += passed_ms;
        let mut inputs = Vec::new();
        if self.is_node_alive {
            let heartbeat = Heartbeat { node_id: NODE.into(), ..Heartbeat::default() };
            inputs.push(Input::Heartbeat { ticket: self.now, heartbeat });
            inputs.push(Input::QuorumConfirmed { ticket: self.now });
        }
        let proposal = |action| match action {
            Action::Propose { tag, commands } => Some((tag, commands)),
            _ => None,
        };
        self.control.step(self.now, inputs).into_iter().filter_map(proposal).collect()
    }

    /// Returns the one command of the next step that `wanted` accepts, and proposes nothing.
    #[track_caller]
    fn decide(&mut self, passed_ms: u64, wanted: fn(&Command) -> bool) -> Command {
        let commands = self.step(passed_ms).into_iter().flat_map(|(_, commands)| commands);
        let [one]: [Command; 1] =
            commands.filter(wanted).collect::<Vec<_>>().try_into().expect("one command");
        one
    }

    /// Applies the proposals of one step, and returns them.
    fn work(&mut self, passed_ms: u64) -> Vec<Command> {
        let mut proposals = self.step(passed_ms);
        let mut all = Vec::new();
        while let Some((tag, commands)) = proposals.pop() {
            all.extend(commands.clone());
            let replies = Some(self.run(commands));
            for action in self.control.step(self.now, vec![Input::Proposed { tag, replies }]) {
                if let Action::Propose { tag, commands } = action {
                    proposals.push((tag, commands));
                }
            }
        }
        all
    }

    /// Checks that the decision takes effect if nothing comes between, and is refused after
    /// `rivals`.
    #[track_caller]
    fn race(&mut self, decision: Command, rivals: Vec<Kind>) {
        let payload = encode_batch(CLUSTER_MS + self.now, vec![decision.clone()]);
        let alone = apply(&self.rows, self.index + 1, &[payload]).expect("the entry applies");
        assert_eq!(alone.replies[0][0].outcome, Outcome::OK, "{:?}", alone.replies);
        for rival in rivals {
            self.ok(rival);
        }
        assert_eq!(self.run(vec![decision])[0].outcome, Outcome::STALE);
        assert_eq!(check_invariants(&self.rows).expect("memory"), Vec::<String>::new());
    }

    /// Submits the task `t` and assigns it. Returns the lease epoch.
    fn assigned(&mut self, change: impl FnOnce(&mut TaskSpec)) -> u64 {
        self.ok(submit(change));
        self.ok(assign("t"))
    }

    fn running(&mut self, change: impl FnOnce(&mut TaskSpec)) -> u64 {
        let epoch = self.assigned(change);
        self.ok(start(epoch));
        epoch
    }

    /// Begins an upload that expires in a second.
    fn begin(&mut self, kind: &str) -> u64 {
        let digest = vec![1; 32];
        let expires_ms = CLUSTER_MS + self.now + 1_000;
        let begin = BeginArtifact {
            kind: kind.into(),
            digest,
            placement: vec![1],
            expires_ms,
            ..Default::default()
        };
        self.ok(Kind::begin_artifact(begin))
    }

    fn state(&self, artifact_id: u64) -> ArtifactState {
        views::artifact_row(&self.rows, artifact_id)
            .expect("memory")
            .expect("the artifact has a row")
            .state
    }

    fn phase(&self) -> Phase {
        views::get_task(&self.rows, "t").expect("memory").expect("the task exists").phase
    }
}

fn submit(change: impl FnOnce(&mut TaskSpec)) -> Kind {
    let mut submit =
        SubmitTask { task_id: "t".into(), task_type: "command".into(), ..SubmitTask::default() };
    submit.mut_spec().legacy_agents = true;
    change(submit.mut_spec());
    Kind::submit_task(submit)
}

fn assign(task_id: &str) -> Kind {
    let assignment =
        Assignment { task_id: task_id.into(), node_id: NODE.into(), ..Assignment::default() };
    Kind::assign(Assign { assignments: vec![assignment].into(), ..Assign::default() })
}

fn start(epoch: u64) -> Kind {
    Kind::start(Start { task_id: "t".into(), epoch, ..Start::default() })
}

fn failure(task_id: &str, epoch: u64) -> Kind {
    let task_id = task_id.into();
    let final_status = TaskStatus::FAILED;
    Kind::report_result(ReportResult { task_id, epoch, final_status, ..ReportResult::default() })
}

fn requeue() -> Kind {
    Kind::requeue_task(RequeueTask { task_id: "t".into(), ..RequeueTask::default() })
}

fn suspend() -> Kind {
    Kind::suspend_task(SuspendTask { task_id: "t".into(), ..SuspendTask::default() })
}

fn cancel(task_id: &str) -> Kind {
    Kind::cancel_task(CancelTask { task_id: task_id.into(), ..CancelTask::default() })
}

fn eligibility(eligibility: Eligibility) -> Kind {
    Kind::set_eligibility(SetEligibility {
        node_id: NODE.into(),
        eligibility,
        ..SetEligibility::default()
    })
}

fn commit(artifact_id: u64) -> Kind {
    let receipts = vec![Receipt { node_id: 1, digest: vec![1; 32], ..Receipt::default() }].into();
    Kind::commit_artifact(CommitArtifact { artifact_id, receipts, ..CommitArtifact::default() })
}

fn job(change: impl FnOnce(&mut JobSpec)) -> Kind {
    let mut spec = JobSpec { name: "j".into(), field_type: "command".into(), ..JobSpec::default() };
    spec.task_data = b"{}".to_vec();
    change(&mut spec);
    Kind::submit_job(SubmitJob { spec: Some(spec).into(), ..SubmitJob::default() })
}

#[test]
fn an_expiry_deletes_no_upload_that_was_committed() {
    let mut leader = Leader::new();
    let id = leader.begin("file");
    let expiry = leader.decide(1_000, Command::has_delete_artifact);
    leader.race(expiry, vec![commit(id)]);
    assert_eq!(leader.state(id), ArtifactState::ARTIFACT_COMMITTED);
}

#[test]
fn an_expiry_deletes_no_bundle_that_got_a_name() {
    let mut leader = Leader::new();
    let id = leader.begin("bundle");
    leader.ok(commit(id));
    let expiry = leader.decide(1_000 + BUNDLE_UNUSED_MS, Command::has_delete_artifact);
    let name =
        NameArtifact { from: id.to_string(), name: "code".into(), ..NameArtifact::default() };
    leader.race(expiry, vec![Kind::name_artifact(name)]);
}

#[test]
fn the_late_expiry_of_a_stop_cancels_no_task() {
    for (stop, phase) in [(requeue(), Phase::PHASE_QUEUED), (suspend(), Phase::PHASE_SUSPENDED)] {
        let mut leader = Leader::new();
        let epoch = leader.running(|_| ());
        leader.ok(stop);
        leader.step(0);
        leader.is_node_alive = false;
        let expiry = leader.decide(Config::local().lease_ttl_ms, Command::has_expire_lease);
        leader.race(expiry, vec![failure("t", epoch)]);
        assert_eq!(leader.phase(), phase);
    }
}

#[test]
fn the_late_expiry_of_a_stop_does_not_end_the_stop_of_the_next_attempt() {
    let mut leader = Leader::new();
    let epoch = leader.running(|_| ());
    leader.ok(requeue());
    leader.step(0);
    leader.is_node_alive = false;
    let expiry = leader.decide(Config::local().lease_ttl_ms, Command::has_expire_lease);
    leader.race(expiry, vec![failure("t", epoch), assign("t"), requeue()]);
}

#[test]
fn a_timeout_ends_only_the_phase_and_the_attempt_that_it_was_for() {
    let mut leader = Leader::new();
    let epoch = leader.running(|spec| spec.run_timeout_ms = 1_000);
    let timeout = leader.decide(1_000, Command::has_cancel_task);
    leader.race(timeout, vec![failure("t", epoch)]);

    let mut leader = Leader::new();
    let epoch = leader.assigned(|spec| spec.start_timeout_ms = 1_000);
    leader.step(0);
    let timeout = leader.decide(1_000, Command::has_expire_lease);
    leader.race(timeout, vec![start(epoch)]);

    let mut leader = Leader::new();
    leader.ok(submit(|spec| spec.queue_ttl_ms = 1_000));
    let timeout = leader.decide(1_000, Command::has_cancel_task);
    leader.race(timeout, vec![suspend()]);
}

#[test]
fn a_deadline_does_not_end_a_new_task_with_the_same_id() {
    let mut leader = Leader::new();
    let sequence = leader.ok(submit(|spec| spec.deadline_unix_ms = CLUSTER_MS + 1_000));
    let deadline = leader.decide(1_000, Command::has_cancel_task);
    let delete = DeleteEnded { task_sequences: vec![sequence], ..DeleteEnded::default() };
    leader.race(deadline, vec![cancel("t"), Kind::delete_ended(delete), submit(|_| ())]);
}

#[test]
fn a_drain_that_has_ended_stops_no_task() {
    let mut leader = Leader::new();
    leader.running(|_| ());
    leader.ok(eligibility(Eligibility::DRAINING));
    let preemption = leader.decide(0, Command::has_preempt_task);
    leader.race(preemption, vec![eligibility(Eligibility::ELIGIBLE)]);
}

#[test]
fn the_elements_of_a_removed_array_are_not_made_for_a_new_job_with_its_name() {
    let mut leader = Leader::new();
    let array = || job(|spec| spec.mut_array().count = 3);
    leader.ok(array());
    let elements = leader.decide(0, Command::has_materialize_elements);
    let cancel = Kind::cancel_job(CancelJob { job_id: "j".into(), ..CancelJob::default() });
    let remove = Kind::remove_job(RemoveJob { job_id: "j".into(), ..RemoveJob::default() });
    leader.race(elements, vec![cancel, remove, array()]);
}

#[test]
fn the_expiry_of_a_lease_of_keys_does_not_end_a_new_one_with_its_id() {
    let mut leader = Leader::new();
    let grant =
        || Kind::kv_grant_lease(KvGrantLease { lease: 7, ttl_s: 1, ..KvGrantLease::default() });
    leader.ok(grant());
    leader.step(0);
    let expiry = leader.decide(1_000, Command::has_kv_revoke_lease);
    leader.race(
        expiry,
        vec![
            Kind::kv_revoke_lease(KvRevokeLease { lease: 7, ..KvRevokeLease::default() }),
            grant(),
        ],
    );
}

#[test]
fn a_user_cannot_delay_the_expiry_of_a_lease_by_changing_the_priority() {
    let mut leader = Leader::new();
    leader.running(|_| ());
    leader.step(0);
    leader.is_node_alive = false;
    let expiry = leader.decide(Config::local().lease_ttl_ms, Command::has_expire_lease);
    leader.ok(Kind::set_priority(SetPriority {
        task_id: "t".into(),
        priority: 7,
        ..SetPriority::default()
    }));
    assert_eq!(leader.run(vec![expiry])[0].outcome, Outcome::OK);
}

#[test]
fn an_old_job_that_has_run_again_is_not_deleted() {
    let mut leader = Leader::new();
    let version = raftgrid_state_machine::CLUSTER_VERSION;
    leader.ok(Kind::set_cluster_version(SetClusterVersion { version, ..Default::default() }));
    leader.ok(job(|spec| spec.mut_array().count = 1));
    let next = |generation| {
        let job_id = "j".into();
        Kind::materialize_elements(MaterializeElements {
            job_id,
            count: 1,
            generation,
            ..Default::default()
        })
    };
    leader.ok(next(0));
    leader.ok(cancel("j/0"));
    let deletion = leader.decide(RETENTION_MS_DEFAULT, Command::has_delete_ended);
    leader
        .ok(Kind::retry_elements(RetryElements { job_id: "j".into(), ..RetryElements::default() }));
    leader.ok(next(1));
    leader.ok(cancel("j/0/retry-1"));
    leader.run(vec![deletion]);
    assert!(views::get_job(&leader.rows, "j").expect("memory").is_some());
}

#[test]
fn expired_artifacts_that_a_task_needs_neither_hold_up_other_deletions_nor_fill_the_log() {
    let mut leader = Leader::new();
    let ids: Vec<u64> = (0..=2 * DELETIONS_PER_STEP_MAX).map(|_| leader.begin("log")).collect();
    for id in &ids {
        leader.ok(commit(*id));
    }
    let (unused, needed) = ids.split_last().expect("there are some");
    let inputs: Vec<String> = needed.iter().map(|id| format!("\"{id}\":\"{id}\"")).collect();
    let task_data = format!("{{\"inputs\":{{{}}}}}", inputs.join(",")).into_bytes();
    let submit = SubmitTask {
        task_id: "t".into(),
        task_type: "python".into(),
        task_data,
        ..SubmitTask::default()
    };
    leader.ok(Kind::submit_task(submit));
    leader.ok(suspend());
    let mut proposed = leader.work(1_000 + LOG_KEPT_MS);
    (0..20).for_each(|_| proposed.extend(leader.work(100)));
    assert_eq!(leader.state(*unused), ArtifactState::ARTIFACT_DELETING);
    assert_eq!(leader.state(needed[0]), ArtifactState::ARTIFACT_COMMITTED);
    assert_eq!(proposed.iter().filter(|command| command.has_delete_artifact()).count(), ids.len());
}
