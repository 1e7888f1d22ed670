//! Draws random steps, and turns them into commands for the tests of `properties`.

use crate::common::*;
use proptest::prelude::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{KvWrite, Rows, command, command_for, encode_batch, views};

/// A random step. The numbers are small, so that steps often use the same tasks, shards and
/// attempts.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Submit(u8, u8, bool),
    Assign(Vec<(u8, u8)>),
    Start(u8, u8),
    Report(u8, u8, u8),
    Expire(u8, u8),
    /// The task, and whether its lease expires at once.
    Cancel(u8, bool),
    Retry(u8),
    Hold(u8, u8),
    Kv(u8, u8, u8),
    Queue(u8, u8),
    Gang(u8, Vec<(u8, u8)>),
    Preempt(u8, u8),
    Register(u8, u8),
    Status(u8, u8),
    Deregister(u8),
    Job(u8),
    CancelJob(u8),
    Fail(u8, bool),
    Ready(u8, u8),
    Lease(u8, u8, u8, bool),
    Gradient(u8, u8, u8, u8),
    Reject(u8, u8, u8),
    Model(u8, bool),
    Unused(bool),
    Deadline(u8, u8),
    ResumeJob(u8),
    StopJob(u8),
    Later(u16),
    After(u8, u8, u8),
    Graph(u8),
    Array(u8),
    Element(u8, u8),
    Schedule(u8, u8),
    Resolve,
    Push(u8, u8),
    Remove(u8, u8),
    Name(u8, u8),
    RemoveJob(u8),
    DeleteEnded(u8),
    Token(u8, u8),
    Quota(u8, u8),
    GroupKey(u8, u8),
    /// A user of this group sends the commands of the step.
    As(u8, Box<Step>),
}

/// Adds tokens, groups and quotas to `step`.
pub(crate) fn step_with_groups() -> impl Strategy<Value = Step> {
    let n = || 0_u8..8;
    prop_oneof![
        20 => step().boxed(),
        10 => (n(), step().boxed()).prop_map(|(group, step)| Step::As(group, Box::new(step))),
        2 => (n(), n()).prop_map(|(secret, how)| Step::Token(secret, how)),
        1 => (n(), n()).prop_map(|(group, size)| Step::Quota(group, size)),
        2 => (n(), n()).prop_map(|(group, size)| Step::GroupKey(group, size)),
    ]
}

fn group(n: u8) -> &'static str {
    ["a", "b"][usize::from(n % 2)]
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    let n = || 0_u8..8;
    prop_oneof![
        2 => (n(), n(), any::<bool>()).prop_map(|(t, p, r)| Step::Submit(t, p, r)),
        6 => prop::collection::vec((n(), n()), 1..3).prop_map(Step::Assign),
        1 => (n(), n()).prop_map(|(t, e)| Step::Start(t, e)),
        3 => (n(), n(), n()).prop_map(|(t, e, s)| Step::Report(t, e, s)),
        2 => (n(), n()).prop_map(|(t, e)| Step::Expire(t, e)),
        1 => (n(), any::<bool>()).prop_map(|(t, c)| Step::Cancel(t, c)),
        1 => n().prop_map(Step::Retry),
        2 => (n(), n()).prop_map(|(t, how)| Step::Hold(t, how)),
        4 => (n(), n(), n()).prop_map(|(k, how, who)| Step::Kv(k, how, who)),
        1 => (n(), n()).prop_map(|(q, most)| Step::Queue(q, most)),
        4 => (n(), prop::collection::vec((n(), n()), 1..4))
            .prop_map(|(g, pairs)| Step::Gang(g, pairs)),
        1 => (n(), n()).prop_map(|(t, e)| Step::Preempt(t, e)),
        2 => (n(), n()).prop_map(|(a, b)| Step::Register(a, b)),
        1 => (n(), n()).prop_map(|(a, s)| Step::Status(a, s)),
        1 => n().prop_map(Step::Deregister),
        3 => n().prop_map(Step::Job),
        1 => n().prop_map(Step::CancelJob),
        1 => (n(), any::<bool>()).prop_map(|(j, p)| Step::Fail(j, p)),
        1 => (n(), n()).prop_map(|(t, e)| Step::Ready(t, e)),
        9 => (n(), n(), n(), any::<bool>()).prop_map(|(t, s, e, v)| Step::Lease(t, s, e, v)),
        28 => (n(), n(), n(), n()).prop_map(|(t, s, e, b)| Step::Gradient(t, s, e, b)),
        1 => (n(), n(), n()).prop_map(|(t, s, e)| Step::Reject(t, s, e)),
        18 => (n(), any::<bool>()).prop_map(|(j, w)| Step::Model(j, w)),
        1 => any::<bool>().prop_map(Step::Unused),
        6 => (n(), n()).prop_map(|(j, how)| Step::Deadline(j, how)),
        3 => n().prop_map(Step::ResumeJob),
        1 => n().prop_map(Step::StopJob),
        2 => (0_u16..2_000).prop_map(Step::Later),
        3 => (n(), n(), n()).prop_map(|(t, a, b)| Step::After(t, a, b)),
        2 => n().prop_map(Step::Graph),
        3 => n().prop_map(Step::Array),
        8 => (n(), n()).prop_map(|(t, how)| Step::Element(t, how)),
        3 => (n(), n()).prop_map(|(how, at)| Step::Schedule(how, at)),
        1 => Just(Step::Resolve),
        4 => (n(), n()).prop_map(|(name, text)| Step::Push(name, text)),
        1 => (n(), n()).prop_map(|(name, how)| Step::Remove(name, how)),
        2 => (n(), n()).prop_map(|(from, name)| Step::Name(from, name)),
        1 => n().prop_map(Step::RemoveJob),
        1 => n().prop_map(Step::DeleteEnded),
    ]
}

/// Runs steps. A step can name something that doesn't exist. The state machine must refuse it.
#[derive(Default)]
pub(crate) struct Runner {
    pub(crate) world: World,
    names: u64,
}

fn node(n: u8) -> String {
    NODES[usize::from(n) % NODES.len()].to_owned()
}

fn job(n: u8) -> &'static str {
    ["one", "two"][usize::from(n % 2)]
}

pub(crate) fn task(n: u8) -> String {
    match n % 8 {
        0 | 1 => format!("t{}", n % 2),
        7 => member("gang", 0),
        6 => member("gang", 1),
        n => trainer(job(n), u32::from(n / 2) % 2),
    }
}

/// Four tasks with different conditions.
fn graph(n: u8) -> JobSpec {
    let mut spec = JobSpec { name: "g".into(), field_type: "dag".into(), ..JobSpec::default() };
    let conditions = [Condition::WHEN_COMPLETED, Condition::WHEN_FAILED, Condition::WHEN_ENDED];
    for (name, after) in [("d", vec!["b", "c"]), ("a", vec![]), ("b", vec!["a"]), ("c", vec!["a"])]
    {
        let mut task =
            DagTask { name: name.into(), field_type: "command".into(), ..DagTask::default() };
        task.mut_spec().retries_given = true;
        for (at, other) in after.into_iter().enumerate() {
            let condition = conditions[(usize::from(n) + at) % 3];
            task.depends_on.push(DagEdge { name: other.into(), condition, ..DagEdge::default() });
        }
        spec.dag.push(task);
    }
    spec
}

/// Removes one version, the newest one or all of them, of a name or a model.
fn remove(name: u8, how: u8) -> Kind {
    let name = ["net", "best"][usize::from(name % 2)];
    let artifact = match how {
        0 | 1 => name.to_owned(),
        2 => format!("{name}@latest"),
        3 => "one/model@latest".to_owned(),
        how => format!("{name}@{}", how - 3),
    };
    Kind::remove_artifact(RemoveArtifact { artifact, all: how == 1, ..RemoveArtifact::default() })
}

fn name_it(from: u8, name: u8) -> Kind {
    let from = ["one/model@latest", "two/model@latest", "net@1", "net", "best", "best@2"]
        [usize::from(from % 6)];
    let name = ["net", "best"][usize::from(name % 2)].to_owned();
    Kind::name_artifact(NameArtifact {
        from: from.to_owned(),
        name,
        keep: 3,
        ..NameArtifact::default()
    })
}

impl Runner {
    /// Mostly the open lease epoch, sometimes an old or invalid one.
    fn epoch(&self, task_id: &str, how: u8) -> u64 {
        let row = views::task_row(&self.world.rows, task_id).expect("memory").unwrap_or_default();
        match how {
            0 => 0,
            1 => row.get_task().lease_epoch,
            2 => row.open_epoch + 1,
            _ => row.open_epoch,
        }
    }

    /// The open round of the job.
    fn round(&self, job: &str) -> u64 {
        views::get_job(&self.world.rows, job).expect("memory").map_or(0, |job| job.rounds_committed)
    }

    fn run(&mut self, step: &Step) {
        let kinds = self.kinds(step);
        self.names += 1;
        let commands = kinds.into_iter().map(|kind| match step {
            Step::Submit(_, _, true) => {
                command_for("ann", &uuid(self.world.now_ms, self.names % 3), kind)
            }
            Step::As(n, _) | Step::GroupKey(n, _) => {
                command_for(&format!("{}/user", group(*n)), "", kind)
            }
            _ => command(kind),
        });
        let payload = encode_batch(self.world.now_ms, commands.collect());
        self.world.entry(vec![payload]);
        for node in
            NODES.iter().filter_map(|id| views::get_node(&self.world.rows, id).expect("memory"))
        {
            assert_eq!(
                node.gpus.iter().filter(|gpu| gpu.is_taken).count(),
                node.get_allocated().gpus as usize
            );
        }
    }

    fn incarnation(&self, node_id: &str) -> u64 {
        views::get_node(&self.world.rows, node_id)
            .expect("memory")
            .map_or(0, |node| node.incarnation)
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of step")]
    fn kinds(&mut self, step: &Step) -> Vec<Kind> {
        match step {
            Step::Submit(t, priority, _) => {
                vec![submit_task(*t, *priority)]
            }
            Step::Assign(pairs) => assign_all(pairs, task),
            Step::Start(t, e) => vec![start(&task(*t), self.epoch(&task(*t), *e))],
            Step::Report(t, e, s) => {
                let status = if *s < 4 { TaskStatus::COMPLETED } else { TaskStatus::FAILED };
                vec![report(&task(*t), self.epoch(&task(*t), *e), status, |r| {
                    r.infrastructure = *s == 7;
                    r.result_data = format!("{}", s % 2);
                })]
            }
            Step::Expire(t, e) => vec![expire(&task(*t), self.epoch(&task(*t), *e))],
            Step::Cancel(t, expires) => {
                let id = format!("t{}", t % 3);
                let expiry = expires.then(|| expire(&id, self.epoch(&id, 1)));
                std::iter::once(cancel(&id)).chain(expiry).collect()
            }
            Step::Retry(t) => vec![retry(&task(*t))],
            Step::Hold(t, how) => vec![match how {
                0..=2 => suspend(&task(*t)),
                3..=5 => resume(&task(*t)),
                6 => requeue(&task(*t)),
                _ => set_priority(&task(*t), i32::from(*t)),
            }],
            Step::Queue(7, _) => vec![delete_queue("q")],
            Step::Queue(_, most) => {
                vec![put_queue("q", |queue| queue.max_running = u32::from(most % 4))]
            }
            Step::Gang(0, _) => {
                let mut spec = gang_spec("gang", 2, 3);
                spec.mut_task().queue = "q".to_owned();
                vec![put_queue("q", |_| ()), submit_job(spec)]
            }
            Step::Gang(_, pairs) => assign_all(pairs, |i| member("gang", u32::from(i % 3))),
            Step::Preempt(t, e) => vec![preempt(&task(*t), self.epoch(&task(*t), *e))],
            Step::Register(n, boot) => register_node(*n, *boot),
            Step::Status(n, s) => vec![Kind::node_status_change(NodeStatusChange {
                incarnation: self.incarnation(&node(*n)),
                node_id: node(*n),
                status: if *s == 0 { NodeStatus::UNKNOWN } else { NodeStatus::HEALTHY },
                ..NodeStatusChange::default()
            })],
            Step::Deregister(n) => vec![Kind::deregister(Deregister {
                incarnation: self.incarnation(&node(*n)),
                node_id: node(*n),
                ..Deregister::default()
            })],
            Step::Job(n) => self.new_job(*n),
            Step::CancelJob(n) if *n < 2 => {
                vec![Kind::cancel_job(CancelJob { job_id: job(*n).into(), ..CancelJob::default() })]
            }
            Step::CancelJob(_) => Vec::new(),
            Step::Kv(k, how, who) => vec![self.kv(*k, *how, *who)],
            Step::Fail(n, paused) if *n < 2 => {
                let phase = if *paused { JobPhase::JOB_PAUSED } else { JobPhase::JOB_FAILED };
                vec![Kind::fail_job(FailJob {
                    job_id: job(*n).into(),
                    phase,
                    ..FailJob::default()
                })]
            }
            Step::Fail(..) => Vec::new(),
            Step::Ready(t, e) => self.ready(*t, *e),
            Step::Lease(t, s, e, verify) => {
                let leases =
                    vec![lease(u32::from(s % 2), &task(*t), self.epoch(&task(*t), *e), *verify)];
                vec![assign_shards(job(*t), self.round(job(*t)) + u64::from(s / 6), leases)]
            }
            Step::Gradient(t, s, e, bytes) => self.gradient(*t, *s, *e, *bytes),
            Step::Reject(t, s, e) => self.reject(*t, *s, *e),
            Step::Model(n, wrong) => self.model(job(*n), *wrong && *n == 0),
            Step::Deadline(j, how) => self.deadline(job(*j), *how),
            Step::ResumeJob(j) => resume_with_rounds(*j),
            Step::StopJob(j) => {
                vec![Kind::stop_job(StopJob { job_id: job(*j).into(), ..StopJob::default() })]
            }
            Step::Unused(confirmed) => {
                let begun = self.world.begin("", "file", &format!("file {}", self.names));
                vec![delete_artifact(begun, false), delete_artifact(begun, *confirmed)]
            }
            Step::After(t, a, b) => submit_dependent(*t, *a, *b),
            Step::Graph(n) => vec![submit_job(graph(*n))],
            Step::Array(n) => self.array(*n),
            Step::Element(t, how) => self.element(*t, *how),
            Step::Schedule(how, at) => self.schedule(*how, *at),
            Step::Resolve => self.resolve(),
            Step::Push(name, text) => self.push(*name, *text),
            Step::Remove(name, how) => vec![remove(*name, *how)],
            Step::Name(from, name) => vec![name_it(*from, *name)],
            Step::RemoveJob(n) => {
                let job_id = ["one", "two", "gang", "g", "a"][usize::from(n % 5)].into();
                vec![Kind::remove_job(RemoveJob { job_id, ..RemoveJob::default() })]
            }
            Step::DeleteEnded(n) => delete_some_ended(*n),
            Step::Token(secret, how) => vec![self.token(*secret, *how)],
            Step::Quota(n, size) => vec![set_quota(group(*n), |quota| {
                let size = u64::from(*size);
                quota.open_tasks = size;
                quota.key_bytes = 5 * size;
                quota.artifact_bytes = 20 * size;
            })],
            Step::GroupKey(n, 0) => vec![delete_key(&format!("groups/{}/{}", group(*n), n / 4))],
            Step::GroupKey(n, size) => {
                vec![put_key(
                    &format!("groups/{}/{}", group(*n), n / 4),
                    &"x".repeat(usize::from(*size)),
                )]
            }
            Step::As(_, step) => self.kinds(step),
            Step::Later(ms) => {
                self.world.now_ms += u64::from(*ms);
                Vec::new()
            }
        }
    }

    fn ready(&self, t: u8, e: u8) -> Vec<Kind> {
        let task_id = task(t);
        let epoch = self.epoch(&task(t), e);
        vec![Kind::trainer_ready(TrainerReady { task_id, epoch, ..TrainerReady::default() })]
    }

    fn reject(&self, t: u8, s: u8, e: u8) -> Vec<Kind> {
        let round = self.round(job(t));
        let epoch = self.epoch(&task(t), e);
        let Kind::reject_gradient(mut reject) =
            reject(job(t), round, u32::from(s % 2), 0, epoch, "n")
        else {
            unreachable!()
        };
        reject.task_id = task(t);
        vec![Kind::reject_gradient(reject)]
    }

    fn resolve(&self) -> Vec<Kind> {
        let mut left = 0;
        let from = raftgrid_state_machine::keys::number(0);
        let to = raftgrid_state_machine::keys::number(1);
        let mut first = |key: &[u8], _: &[u8]| {
            left = raftgrid_state_machine::keys::last_number(key).unwrap_or(0);
            false
        };
        let looked =
            self.world.rows.scan(raftgrid_state_machine::Table::Dependent, &from, &to, &mut first);
        looked.expect("memory");
        let resolve = ResolveDependents { task_sequence: left, ..ResolveDependents::default() };
        vec![Kind::resolve_dependents(resolve)]
    }

    /// Creates or revokes a token, or lets a node join.
    fn token(&mut self, secret: u8, how: u8) -> Kind {
        let text = secret.to_string();
        match how {
            0 | 1 => create_token(&text, |request| request.ttl_ms = 500 * u64::from(how)),
            2 | 3 => revoke_token(&raftgrid_base::hex::encode(&sha(&text)[..8])),
            _ => {
                // Long enough to take the name of a node that never registered.
                self.world.now_ms +=
                    u64::from(how / 6) * raftgrid_state_machine::limits::JOIN_GRACE_MS;
                join_node(["node-a", "new"][usize::from(secret % 2)], &text)
            }
        }
    }

    /// Stores a file under one of two names, sometimes as a new version, with a small budget.
    fn push(&mut self, name: u8, text: u8) -> Vec<Kind> {
        let name = ["net", "best"][usize::from(name % 2)];
        let text = "x".repeat(usize::from(text));
        let Kind::begin_artifact(mut begin) = begin("", "file", name, &text) else {
            unreachable!()
        };
        begin.versioned = text.len() != 3;
        begin.keep = u32::from(text.len() == 4) * 2;
        begin.principal_bytes_max = if text.len() == 7 { 20 } else { 0 };
        let reply = self.world.run(Kind::begin_artifact(begin));
        if matches!(
            reply.outcome,
            Outcome::ALREADY_EXISTS | Outcome::EXHAUSTED | Outcome::OTHER_GROUP
        ) {
            return Vec::new();
        }
        vec![commit_artifact(reply.number, &text)]
    }

    /// Writes one of two keys, sometimes for an attempt or a job.
    fn kv(&self, k: u8, how: u8, who: u8) -> Kind {
        let key = format!("key-{}", k % 2);
        let revision =
            views::kv(&self.world.rows, &key).expect("memory").map_or(0, |row| row.revision);
        let mut writer = KvWriter::default();
        match who {
            0 | 1 => {
                writer.task_id = task(who);
                writer.epoch = self.epoch(&task(who), k);
            }
            2..=5 => writer.job_id = job(who).into(),
            _ => {}
        }
        let value = (how > 1).then(|| vec![k; usize::from(how)]);
        let expected = match how {
            1..=3 => None,
            7 => Some(1),
            _ => Some(revision),
        };
        KvWrite { key: key.into_bytes(), value, stored: None, expected, writer: Some(writer) }
            .into_kind()
    }

    /// Submits the array, its next elements, or its failed elements again.
    fn array(&mut self, n: u8) -> Vec<Kind> {
        let row = views::job_row(&self.world.rows, "a").expect("memory");
        let Some(row) = row else {
            let mut spec =
                JobSpec { name: "a".into(), field_type: "command".into(), ..JobSpec::default() };
            spec.task_data = b"{}".to_vec();
            spec.mut_array().count = 9;
            spec.mut_array().max_parallel = 4;
            spec.mut_task().retries_given = true;
            return vec![submit_job(spec)];
        };
        if n == 0 {
            let retry = RetryElements { job_id: "a".into(), ..RetryElements::default() };
            return vec![Kind::retry_elements(retry)];
        }
        if n == 1 {
            let cancel = CancelJob { job_id: "a".into(), ..CancelJob::default() };
            return vec![Kind::cancel_job(cancel)];
        }
        let (from, count, generation) =
            views::next_elements(&row).unwrap_or((row.next_element, 1, 0));
        // Sometimes as an older leader would propose it.
        let from = if n == 7 { from.saturating_sub(1) } else { from };
        let more = MaterializeElements {
            job_id: "a".into(),
            from,
            count,
            generation,
            ..MaterializeElements::default()
        };
        vec![Kind::materialize_elements(more)]
    }

    /// Runs an open element or a task of the dag.
    fn element(&mut self, t: u8, how: u8) -> Vec<Kind> {
        let name = if t < 4 { "a" } else { "g" };
        let Some(row) = views::job_row(&self.world.rows, name).expect("memory") else {
            return Vec::new();
        };
        let open = views::shown_tasks(&self.world.rows, &row).expect("memory");
        let open: Vec<Task> = open
            .into_iter()
            .filter(|task| !matches!(task.status, TaskStatus::COMPLETED | TaskStatus::FAILED))
            .filter(|task| task.phase != Phase::PHASE_BLOCKED)
            .collect();
        let Some(task) = open.get(usize::from(how) % open.len().max(1)) else { return Vec::new() };
        if task.status == TaskStatus::PENDING {
            return vec![assign(&[(&task.task_id, NODES[usize::from(t) % NODES.len()])])];
        }
        let status = if how.is_multiple_of(3) { TaskStatus::FAILED } else { TaskStatus::COMPLETED };
        vec![report(&task.task_id, task.lease_epoch, status, |r| r.exit_code = 65)]
    }

    fn schedule(&mut self, how: u8, at: u8) -> Vec<Kind> {
        let row = views::schedule_row(&self.world.rows, "s").expect("memory").unwrap_or_default();
        let now = self.world.now_ms;
        match how {
            0 | 1 => {
                let mut schedule = Schedule {
                    schedule_id: "s".into(),
                    cron: "* * * * *".into(),
                    ..Schedule::default()
                };
                let overlaps =
                    [Overlap::OVERLAP_FORBID, Overlap::OVERLAP_ALLOW, Overlap::OVERLAP_REPLACE];
                schedule.overlap = overlaps[usize::from(at) % 3];
                schedule.mut_job().field_type = "command".into();
                let put = PutSchedule { schedule: Some(schedule).into(), ..Default::default() };
                vec![Kind::put_schedule(put)]
            }
            2 => vec![Kind::pause_schedule(PauseSchedule {
                schedule_id: "s".into(),
                paused: at.is_multiple_of(2),
                ..PauseSchedule::default()
            })],
            _ => {
                // Two leaders propose the same tick.
                let tick_ms = (now + 1).saturating_sub(u64::from(at) * 200);
                let generation = row.generation;
                let fire = FireSchedule {
                    schedule_id: "s".into(),
                    generation,
                    tick_ms,
                    ..FireSchedule::default()
                };
                let fire = FireSchedule { skip: how == 3, manual: how == 4, ..fire };
                vec![Kind::fire_schedule(fire.clone()), Kind::fire_schedule(fire)]
            }
        }
    }

    /// Submits a train job and assigns its trainers.
    fn new_job(&mut self, n: u8) -> Vec<Kind> {
        let mut spec = train_spec(job(n));
        let train = spec.mut_train();
        train.quorum = u32::from(n % 2);
        train.retain_rounds = 2;
        match n / 2 {
            1 => {
                train.round_deadline_ms = 500;
                train.min_contributions = 1;
                train.extensions_max = u32::from(n % 2);
            }
            2 => train.round_deadline_ms = 700,
            _ => {}
        }
        let mut kinds = vec![submit_job(spec)];
        kinds.extend((0..2).map(|i| assign(&[(&trainer(job(n), i), NODES[i as usize])])));
        kinds
    }

    fn gradient(&mut self, t: u8, s: u8, e: u8, bytes: u8) -> Vec<Kind> {
        let job = job(t);
        if views::get_job(&self.world.rows, job).expect("memory").is_none() {
            return Vec::new();
        }
        let round = self.round(job).saturating_sub(u64::from(bytes == 7));
        let shard = u32::from(s % 2);
        // Mostly the same bytes for the same round and shard.
        let text =
            if bytes == 6 { format!("{job} x{t}") } else { format!("{job} g{round}.{shard}") };
        let artifact = self.world.begin(job, "gradient", &text);
        let epoch = self.epoch(&task(t), e);
        vec![gradient(job, round, shard, &task(t), epoch, artifact, &text)]
    }

    /// Two leaders handle the same deadline, mostly when it has passed.
    fn deadline(&mut self, job: &str, how: u8) -> Vec<Kind> {
        let Some(row) = views::get_round(&self.world.rows, job, self.round(job)).expect("memory")
        else {
            return Vec::new();
        };
        if how > 1 {
            self.world.now_ms =
                self.world.now_ms.max(row.opened_at_ms.max(row.deadline_from_ms) + 700);
        }
        let round = row.round + u64::from(how == 7);
        let extension = row.extensions + u32::from(how == 6);
        let job_id = job.to_owned();
        let seal = SealRound { job_id: job_id.clone(), round, extension, ..SealRound::default() };
        let extend = ExtendRound { job_id, round, extension, ..ExtendRound::default() };
        let extend = Kind::extend_round(extend);
        vec![Kind::seal_round(seal), extend.clone(), extend]
    }

    fn model(&mut self, job: &str, wrong: bool) -> Vec<Kind> {
        let Some(now) = views::get_job(&self.world.rows, job).expect("memory") else {
            return Vec::new();
        };
        if !now.has_model {
            let artifact = self.world.begin(job, "model", "m0");
            return vec![model_0(job, self.epoch(&trainer(job, 0), 7), artifact, "m0")];
        }
        self.confirm_newest_model(&now);
        if views::get_round(&self.world.rows, job, now.rounds_committed).expect("memory").is_none()
        {
            return Vec::new();
        }
        let mut model = self.world.next_model(job, now.rounds_committed);
        if wrong {
            model.inputs_hash[0] ^= 1;
        }
        let confirmation = Kind::confirm_model(confirmation_of(&model));
        let state = store(model.optimizer_state_artifact, "state");
        let files = store(model.model_artifact, &model_text(job, model.version));
        let is_last = model.version == now.get_spec().get_train().rounds;
        let checkpoint = if is_last { vec![state, files, confirmation] } else { Vec::new() };
        [vec![Kind::commit_model(model)], checkpoint].concat()
    }

    /// No gradient of these tests names its model, so the leader derives it.
    fn confirm_newest_model(&mut self, job: &Job) {
        let version = job.model_version;
        let derived = sha(&model_text(&job.job_id, version));
        self.world.run(Kind::confirm_model(ConfirmModel {
            job_id: job.job_id.clone(),
            model_artifact: job.model_artifact.parse().expect("it has a model"),
            sha256: if job.model_digest.is_empty() { derived } else { job.model_digest.clone() },
            blake3: model_blake3(&job.job_id, version),
            ..ConfirmModel::default()
        }));
    }
}

fn submit_task(t: u8, priority: u8) -> Kind {
    submit(&format!("t{}", t % 3), |spec| {
        spec.priority = i32::from(priority / 7);
        spec.mut_resources().gpus = u32::from(priority % 4 / 2);
        if !t.is_multiple_of(3) {
            spec.queue = "q".to_owned();
        }
    })
}

/// Assigns each task to its node. `task` gives the id for the number of a task.
fn assign_all(pairs: &[(u8, u8)], task: fn(u8) -> String) -> Vec<Kind> {
    let pairs: Vec<(String, String)> = pairs.iter().map(|(t, n)| (task(*t), node(*n))).collect();
    let pairs: Vec<(&str, &str)> = pairs.iter().map(|(t, n)| (t.as_str(), n.as_str())).collect();
    vec![assign(&pairs)]
}

fn register_node(n: u8, boot: u8) -> Vec<Kind> {
    let mut named = Node { node_id: node(n), ..Node::default() };
    named.mut_capacity().slots = 1 + u32::from(boot % 4);
    named.mut_capacity().gpus = 2;
    named.gpus = vec![Gpu::new(); 2].into();
    let mut register = RegisterNode { boot_nonce: u64::from(boot / 4), ..RegisterNode::default() };
    register.set_node(named);
    vec![Kind::register_node(register)]
}

fn resume_with_rounds(j: u8) -> Vec<Kind> {
    // Some get more rounds than a job has at first.
    let changes =
        Some(JobChanges { rounds: 9 * u64::from(j.is_multiple_of(3)), ..JobChanges::default() })
            .into();
    vec![Kind::resume_job(ResumeJob { job_id: job(j).into(), changes, ..ResumeJob::default() })]
}

fn submit_dependent(t: u8, a: u8, b: u8) -> Vec<Kind> {
    let condition = [Condition::WHEN_COMPLETED, Condition::WHEN_FAILED, Condition::WHEN_ENDED];
    let other = |n: u8| format!("t{}", n % 4);
    let list =
        [(other(a), condition[usize::from(b) % 3]), (other(b), condition[usize::from(a) % 3])];
    let list: Vec<(&str, Condition)> = list.iter().map(|(id, when)| (id.as_str(), *when)).collect();
    vec![submit_after(&format!("t{}", 3 + t % 3), &list[..1 + usize::from(t) % 2])]
}

fn delete_some_ended(n: u8) -> Vec<Kind> {
    let sequences: Vec<u64> = (1..12).map(|at| at * u64::from(n + 1)).collect();
    let job_sequences = sequences[..2].to_vec();
    let task_sequences = sequences;
    vec![Kind::delete_ended(DeleteEnded {
        job_sequences,
        task_sequences,
        ..DeleteEnded::default()
    })]
}

pub(crate) fn run(steps: &[Step]) -> Runner {
    let mut runner = Runner { world: World::with_nodes(), names: 0 };
    steps.iter().for_each(|step| runner.run(step));
    runner
}
