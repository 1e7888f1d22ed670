//! A `Control` with constructed rows. The tests describe nodes, tasks, jobs and rounds as rows, and
//! the world passes them on as changes.

use protobuf::Message;
use raftgrid_controllers::{Action, Config, Control, Heartbeat, HeartbeatAnswer, Input, Millis};
use raftgrid_proto::v1::{
    AssignmentRow, Command, Command_oneof_kind as Kind, CommandReply, ContributionRow, Job,
    JobPhase, JobRow, MetaRow, Node, NodeRow, NodeStatus, Phase, RetentionClass, RoundPhase,
    RoundRow, ShardAssignment, Task, TaskRow, TaskSpec, TaskStatus, TrainSpec,
};
use raftgrid_state_machine::{Change, MemRows, Rows, Table, keys, views};

/// Cluster time at the world's start.
pub(crate) const CLUSTER_MS: u64 = 1_700_000_000_000;
/// The leader's clock at the world's start.
pub(crate) const START: Millis = 50_000;

pub(crate) struct World {
    pub(crate) rows: MemRows,
    pub(crate) control: Control,
    pub(crate) now: Millis,
    loaded: bool,
    ticket: u64,
}

impl World {
    /// Rows written before `load` are those of the previous leader. Rows written after it arrive as
    /// changes.
    pub(crate) fn new() -> Self {
        let control = Control::new(Config::local(), START);
        let mut world =
            Self { rows: MemRows::default(), control, now: START, loaded: false, ticket: 0 };
        world.put(
            Table::Meta,
            vec![0],
            &MetaRow {
                cluster_time_ms: CLUSTER_MS,
                cluster_version: raftgrid_state_machine::CLUSTER_VERSION,
                ..MetaRow::default()
            },
        );
        world
    }

    pub(crate) fn load(&mut self) {
        self.load_urgent();
        while self.control.load_more(&self.rows).expect("rows can be decoded") {}
    }

    /// Leaves out what a new leader loads later.
    pub(crate) fn load_urgent(&mut self) {
        self.control.load(&self.rows).expect("rows can be decoded");
        self.loaded = true;
    }

    /// Returns a loaded world in which the election grace is over.
    pub(crate) fn settled() -> Self {
        let mut world = Self::new();
        world.load();
        world.step(vec![]);
        world.now += Config::local().election_grace_ms;
        world.step(vec![]);
        world
    }

    pub(crate) fn put(&mut self, table: Table, key: Vec<u8>, row: &impl Message) {
        let value = Some(row.write_to_bytes().expect("rows can be encoded"));
        self.change(Change { table, key, value });
    }

    pub(crate) fn change(&mut self, change: Change) {
        self.rows.write(std::slice::from_ref(&change));
        if self.loaded {
            self.control.fold(&change).expect("rows can be decoded");
        }
    }

    pub(crate) fn step(&mut self, inputs: Vec<Input>) -> Vec<Action> {
        self.control.step(self.now, inputs)
    }

    /// Lets time pass, and returns all actions until `now`. With leases, it makes steps on the way,
    /// because a leader takes a long pause for a stop of its process.
    pub(crate) fn at(&mut self, now: Millis) -> Vec<Action> {
        let pause_ms = Config::local().lease_ttl_ms;
        let mut has_leases = false;
        let mut actions = Vec::new();
        let mut look = |_: &[u8], row: &[u8]| {
            has_leases = TaskRow::parse_from_bytes(row).expect("a task").open_epoch != 0;
            !has_leases
        };
        self.rows.scan(Table::Task, &[], &[0xff], &mut look).expect("memory does not fail");
        while has_leases && self.now + pause_ms < now {
            self.now += pause_ms;
            actions.extend(
                self.step(vec![]).into_iter().filter(|action| !matches!(action, Action::WakeAt(_))),
            );
        }
        self.now = now;
        actions.extend(self.step(vec![]));
        actions
    }

    /// Writes a healthy node with 8 slots.
    pub(crate) fn node(&mut self, node_id: &str) {
        self.put(Table::Node, node_id.as_bytes().to_vec(), &node_row(node_id, NodeStatus::HEALTHY));
    }

    /// Writes a healthy node that has sent a heartbeat to this leader.
    pub(crate) fn live_node(&mut self, node_id: &str) {
        self.node(node_id);
        self.heartbeat(heartbeat(node_id));
    }

    /// Sends a heartbeat and confirms the quorum. Returns the answer.
    pub(crate) fn heartbeat(&mut self, heartbeat: Heartbeat) -> HeartbeatAnswer {
        let (ticket, inputs) = self.heartbeat_input(heartbeat);
        let mut actions = self.step(inputs);
        actions.extend(self.step(vec![Input::QuorumConfirmed { ticket }]));
        answer(&actions, ticket)
            .expect("the heartbeat is answered")
            .expect("the leader has a quorum")
    }

    pub(crate) fn heartbeat_input(&mut self, heartbeat: Heartbeat) -> (u64, Vec<Input>) {
        self.ticket += 1;
        (self.ticket, vec![Input::Heartbeat { ticket: self.ticket, heartbeat }])
    }

    pub(crate) fn task(&mut self, row: TaskRow) {
        let sequence = row.sequence;
        let status = row.get_task().status as u8;
        for other in 0..5u8 {
            let key = [vec![other], sequence.to_be_bytes().to_vec()].concat();
            let value = (other == status).then(Vec::new);
            self.change(Change { table: Table::TaskByStatus, key, value });
        }
        self.put(Table::Task, sequence.to_be_bytes().to_vec(), &row);
    }

    pub(crate) fn job(&mut self, row: &JobRow) {
        let key = keys::retention(RetentionClass::RETENTION_LIVE, 0, row.sequence);
        self.change(Change { table: Table::Retention, key, value: Some(Vec::new()) });
        self.put(Table::Job, row.sequence.to_be_bytes().to_vec(), row);
    }

    pub(crate) fn round(&mut self, job: u64, row: &RoundRow) {
        self.assigned_round(job, row, Vec::new());
    }

    /// Writes the round, and replaces its assignments.
    pub(crate) fn assigned_round(
        &mut self,
        job: u64,
        row: &RoundRow,
        assignments: Vec<AssignmentRow>,
    ) {
        self.put(Table::Round, keys::pair(job, row.round), row);
        for old in views::assignments(&self.rows, job, row.round).expect("rows can be decoded") {
            let key = keys::assignment(job, row.round, old.get_assignment());
            self.change(Change { table: Table::Assignment, key, value: None });
        }
        for (mut held, place) in assignments.into_iter().zip(0_u32..) {
            held.place = place;
            self.put(
                Table::Assignment,
                keys::assignment(job, row.round, held.get_assignment()),
                &held,
            );
        }
    }

    pub(crate) fn contribution(&mut self, job: u64, row: &ContributionRow) {
        let mut key = [job.to_be_bytes(), row.round.to_be_bytes()].concat();
        key.extend_from_slice(&row.shard.to_be_bytes());
        self.put(Table::Contribution, key, row);
    }

    /// Writes `trainers` ready trainers of job 1: trainer i runs on node i modulo `nodes` as task
    /// 11 + i with epoch 1001 + i.
    pub(crate) fn trainers(&mut self, trainers: u64, nodes: u64) {
        for node in 0..nodes {
            self.live_node(&format!("node-{node}"));
        }
        for trainer in 0..trainers {
            self.task(trainer_row(trainer, &format!("node-{}", trainer % nodes)));
        }
    }
}

pub(crate) fn heartbeat(node_id: &str) -> Heartbeat {
    Heartbeat { node_id: node_id.into(), boot_nonce: 7, incarnation: 70, ..Heartbeat::default() }
}

pub(crate) fn heartbeat_with_leases(node_id: &str, held: &[(&str, u64)]) -> Heartbeat {
    let held = held.iter().map(|(task_id, epoch)| ((*task_id).to_owned(), *epoch)).collect();
    Heartbeat { held, ..heartbeat(node_id) }
}

pub(crate) fn node_row(node_id: &str, status: NodeStatus) -> NodeRow {
    let mut node = Node { node_id: node_id.into(), status, incarnation: 70, ..Node::default() };
    node.mut_capacity().slots = 8;
    let mut row = NodeRow { boot_nonce: 7, ..NodeRow::default() };
    row.set_node(node);
    row
}

pub(crate) fn task_row(sequence: u64, task: Task) -> TaskRow {
    let mut row = TaskRow { sequence, submitted_at_ms: CLUSTER_MS, ..TaskRow::default() };
    row.open_epoch = match task.status {
        TaskStatus::ASSIGNED | TaskStatus::RUNNING => task.lease_epoch,
        TaskStatus::PENDING | TaskStatus::COMPLETED | TaskStatus::FAILED => 0,
    };
    row.set_task(task);
    row
}

pub(crate) fn pending(sequence: u64) -> TaskRow {
    task_row(
        sequence,
        Task {
            task_id: format!("task-{sequence}"),
            spec: Some(TaskSpec::default()).into(),
            ..Task::default()
        },
    )
}

/// Returns task `sequence` with id task-<sequence>, running on the node with this lease epoch.
pub(crate) fn running(sequence: u64, node_id: &str, epoch: u64) -> TaskRow {
    let task = Task {
        task_id: format!("task-{sequence}"),
        status: TaskStatus::RUNNING,
        phase: Phase::PHASE_ACTIVE,
        assigned_node_id: node_id.into(),
        lease_epoch: epoch,
        revision: epoch,
        ..Task::default()
    };
    task_row(sequence, task)
}

pub(crate) fn trainer_row(trainer: u64, node_id: &str) -> TaskRow {
    let mut row = running(11 + trainer, node_id, 1_001 + trainer);
    row.job_sequence = 1;
    row.ready = true;
    row.mut_task().job_id = "digits".into();
    row.mut_task().task_id = trainer_id(trainer);
    row
}

pub(crate) fn trainer_id(trainer: u64) -> String {
    format!("digits/trainer-{trainer}")
}

/// Returns job 1, a running train job with 6 shards and 60 rounds.
pub(crate) fn train_job(verify: f64) -> JobRow {
    let train =
        TrainSpec { shards: 6, trainers: 3, rounds: 60, seed: 42, verify, ..TrainSpec::default() };
    let mut job = Job { job_id: "digits".into(), phase: JobPhase::JOB_RUNNING, ..Job::default() };
    job.mut_spec().field_type = "train".into();
    job.mut_spec().set_train(train);
    let mut row = JobRow { sequence: 1, open_tasks: 3, ..JobRow::default() };
    row.set_job(job);
    row
}

pub(crate) fn round_row(round: u64, phase: RoundPhase) -> RoundRow {
    RoundRow { round, phase, ..RoundRow::default() }
}

pub(crate) fn leased(lease: &ShardAssignment, answered: bool) -> AssignmentRow {
    AssignmentRow { assignment: Some(lease.clone()).into(), answered, ..AssignmentRow::default() }
}

pub(crate) fn contribution_row(
    round: u64,
    shard: u32,
    trainer: u64,
    node_id: &str,
) -> ContributionRow {
    ContributionRow {
        round,
        shard,
        task_id: trainer_id(trainer),
        node_id: node_id.into(),
        epoch: 1_001 + trainer,
        digest: vec![1; 32],
        artifact_id: 500,
        ..ContributionRow::default()
    }
}

/// Returns every proposed command, in order.
pub(crate) fn commands(actions: &[Action]) -> Vec<Kind> {
    let mut list = Vec::new();
    for action in actions {
        if let Action::Propose { commands, .. } = action {
            list.extend(
                commands
                    .iter()
                    .map(|command: &Command| command.kind.clone().expect("a command has a kind")),
            );
        }
    }
    list
}

/// Returns the tags of all proposals except load reports.
pub(crate) fn tags(actions: &[Action]) -> Vec<u64> {
    let tag = |action: &Action| match action {
        Action::Propose { tag, commands }
            if !matches!(commands[0].kind, Some(Kind::load_report(_))) =>
        {
            Some(*tag)
        }
        Action::Propose { .. }
        | Action::Aggregate { .. }
        | Action::Checkpoint { .. }
        | Action::Archive { .. }
        | Action::AnswerHeartbeat { .. }
        | Action::Explained { .. }
        | Action::KvLeaseTime { .. }
        | Action::WakeAt(_) => None,
    };
    actions.iter().filter_map(tag).collect()
}

/// Returns every proposed command except load reports.
pub(crate) fn decisions(actions: &[Action]) -> Vec<Kind> {
    commands(actions).into_iter().filter(|kind| !matches!(kind, Kind::load_report(_))).collect()
}

pub(crate) fn answer(actions: &[Action], ticket: u64) -> Option<Option<HeartbeatAnswer>> {
    actions.iter().find_map(|action| match action {
        Action::AnswerHeartbeat { ticket: answered, answer } if *answered == ticket => {
            Some(answer.clone())
        }
        Action::AnswerHeartbeat { .. }
        | Action::Propose { .. }
        | Action::Aggregate { .. }
        | Action::Checkpoint { .. }
        | Action::Archive { .. }
        | Action::Explained { .. }
        | Action::KvLeaseTime { .. }
        | Action::WakeAt(_) => None,
    })
}

pub(crate) fn wake(actions: &[Action]) -> Option<Millis> {
    actions.iter().find_map(|action| match action {
        Action::WakeAt(at) => Some(*at),
        Action::AnswerHeartbeat { .. }
        | Action::Propose { .. }
        | Action::Aggregate { .. }
        | Action::Checkpoint { .. }
        | Action::Archive { .. }
        | Action::Explained { .. }
        | Action::KvLeaseTime { .. } => None,
    })
}

/// Returns (round, assignment) for every proposed AssignShards command.
pub(crate) fn shard_assignments(actions: &[Action]) -> Vec<(u64, ShardAssignment)> {
    let mut list = Vec::new();
    for kind in commands(actions) {
        if let Kind::assign_shards(command) = kind {
            list.extend(
                command.get_assignments().iter().map(|lease| (command.round, lease.clone())),
            );
        }
    }
    list
}

pub(crate) fn expired(actions: &[Action]) -> Vec<(String, u64)> {
    let expiry = |kind: Kind| match kind {
        Kind::expire_lease(expire) => Some((expire.task_id, expire.epoch)),
        _ => None,
    };
    commands(actions).into_iter().filter_map(expiry).collect()
}

pub(crate) fn accepted(tag: u64, commands: usize) -> Input {
    Input::Proposed { tag, replies: Some(vec![CommandReply::default(); commands]) }
}
