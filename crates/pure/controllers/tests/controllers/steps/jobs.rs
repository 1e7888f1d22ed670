//! Tests arrays, dependent tasks and schedules with the real state machine. Leaders change and
//! replies are lost, but nothing may be lost or done twice.

use std::collections::BTreeMap;

use raftgrid_controllers::{Action, Config, Control, Cron, Input};
use raftgrid_proto::v1::{
    ArraySpec, CatchUp, Command, Command_oneof_kind as Kind, CommandReply, Dependency, JobPhase,
    JobSpec, LoadReport, Overlap, PutSchedule, ReportResult, ResolveDependents, Schedule,
    SubmitJob, SubmitTask, TaskStatus,
};
use raftgrid_state_machine::{MemRows, apply, check_invariants, command, encode_batch, views};

/// 2026-03-29 00:00 UTC in Unix milliseconds. On this day, clocks in Vienna jump forward.
const BEGIN_MS: u64 = 1_774_742_400_000;

/// One replica with changing leaders. Each new leader is a new `Control` that loads the rows.
struct Group {
    rows: MemRows,
    index: u64,
    now: u64,
    control: Control,
    /// The previous leader. For a while, its proposals still arrive.
    old: Option<Control>,
    random: u64,
    fired: BTreeMap<String, u64>,
}

impl Group {
    fn new() -> Self {
        let mut control = Control::new(Config::local(), 0);
        let rows = MemRows::default();
        control.load(&rows).expect("an empty state loads");
        while control.load_more(&rows).expect("an empty state loads") {}

        Self { rows, index: 0, now: 0, control, old: None, random: 1, fired: BTreeMap::new() }
    }

    /// A small deterministic random number generator.
    fn draw(&mut self, below: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandReply> {
        self.index += 1;
        let payload = encode_batch(BEGIN_MS + self.now, commands);
        let applied = apply(&self.rows, self.index, &[payload]).expect("the entry applies");
        self.rows.write(&applied.changes);
        for change in &applied.feed {
            self.control.fold(change).expect("rows can be decoded");
            if let Some(old) = &mut self.old {
                old.fold(change).expect("rows can be decoded");
            }
        }
        applied.replies.into_iter().flatten().collect()
    }

    fn submit(&mut self, kind: Kind) {
        let reply = self.apply(vec![command(kind)]).remove(0);
        assert_eq!(reply.outcome as i32, 0, "{}", reply.message);
    }

    /// Runs a step of the current or the previous leader, and returns its proposals.
    fn step(&mut self, is_old: bool, inputs: Vec<Input>) -> Vec<(bool, u64, Vec<Command>)> {
        let control = if is_old { self.old.as_mut() } else { Some(&mut self.control) };
        let actions = control.map(|control| control.step(self.now, inputs)).unwrap_or_default();
        let proposal = |action: Action| match action {
            Action::Propose { tag, commands } => Some((is_old, tag, commands)),
            Action::Aggregate { .. }
            | Action::Checkpoint { .. }
            | Action::Archive { .. }
            | Action::AnswerHeartbeat { .. }
            | Action::Explained { .. }
            | Action::KvLeaseTime { .. }
            | Action::WakeAt(_) => None,
        };
        actions.into_iter().filter_map(proposal).collect()
    }

    /// Runs both leaders until neither proposes anything more.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            // Both leaders propose before either proposal is applied.
            let mut proposals = self.step(false, vec![]);
            proposals.extend(self.step(true, vec![]));
            if proposals.is_empty() {
                return;
            }
            while let Some((is_old, tag, commands)) = proposals.pop() {
                let replies = self.apply(commands);
                let lost = self.draw(10) == 0;
                let input = Input::Proposed { tag, replies: (!lost).then_some(replies) };
                let more = self.step(is_old, vec![input]);
                proposals.splice(0..0, more);
            }
            self.count();
        }
        panic!("the leaders never stop proposing");
    }

    fn count(&mut self) {
        let mut jobs = Vec::new();
        views::job_rows(&self.rows, |row| {
            jobs.push(row.get_job().job_id.clone());
            true
        })
        .expect("rows in memory can be read");
        for job in jobs {
            self.fired.entry(job).or_insert(self.now);
        }
    }

    /// Elects a new leader. The previous one continues for a while without noticing.
    fn elect(&mut self) {
        let mut next = Control::new(Config::local(), self.now);
        next.load(&self.rows).expect("rows can be decoded");
        while next.load_more(&self.rows).expect("rows can be decoded") {}
        self.old = Some(std::mem::replace(&mut self.control, next));
        // The first entry of the term updates cluster time. In a real cluster, the workers'
        // heartbeats do that.
        self.apply(vec![command(Kind::load_report(LoadReport::default()))]);
    }
}

fn schedule(cron: &str, zone: &str, catch_up: CatchUp) -> Kind {
    let mut schedule = Schedule {
        schedule_id: "s".into(),
        cron: cron.into(),
        time_zone: zone.into(),
        overlap: Overlap::OVERLAP_ALLOW,
        catch_up,
        ..Schedule::default()
    };
    schedule.set_job(JobSpec {
        field_type: "command".into(),
        task_data: b"{}".to_vec(),
        ..JobSpec::default()
    });
    let put = PutSchedule { schedule: Some(schedule).into(), ..Default::default() };
    Kind::put_schedule(put)
}

fn ticks_until(cron: &str, zone: &str, now: u64) -> Vec<String> {
    let cron = Cron::parse(cron, zone, BEGIN_MS).expect("a valid expression");
    let mut list = Vec::new();
    let mut at = BEGIN_MS;
    while let Some(tick) = cron.next(at).filter(|tick| *tick <= BEGIN_MS + now) {
        list.push(format!("sched.s.{}", tick / 1_000));
        at = tick;
    }
    list
}

#[test]
fn every_tick_fires_once_through_elections_lost_replies_and_two_leaders() {
    for zone in ["UTC", "Europe/Vienna"] {
        let line = "*/7 * * * *";
        let mut group = Group::new();
        group.submit(schedule(line, zone, CatchUp::CATCH_UP_ALL));
        while group.now < 8 * 60 * 60 * 1_000 {
            // Sometimes there is no leader for up to half an hour.
            let pause =
                if group.draw(20) == 0 { group.draw(1_800_000) } else { group.draw(90_000) };
            group.now += pause + 1;
            match group.draw(6) {
                0 => group.elect(),
                1 => group.old = None,
                _ => {}
            }
            group.settle();
        }
        // A lost reply delays its tick, so give the last ticks some time.
        for _ in 0..100 {
            group.now += 1_000;
            group.settle();
        }
        let fired: Vec<String> = group.fired.keys().cloned().collect();
        let wanted = ticks_until(line, zone, group.now);
        assert!(wanted.len() > 60);
        assert_eq!(fired, wanted, "in {zone}");
        let row = views::schedule_row(&group.rows, "s")
            .expect("rows in memory can be read")
            .expect("the schedule exists");
        assert_eq!(
            (row.get_schedule().fired, row.get_schedule().skipped),
            (wanted.len() as u64, 0)
        );
        assert_eq!(
            check_invariants(&group.rows).expect("rows in memory can be read"),
            Vec::<String>::new()
        );
    }
}

#[test]
fn missed_ticks_follow_the_catch_up_policy() {
    for (catch_up, fired, skipped) in [
        (CatchUp::CATCH_UP_NONE, 2, 59),
        (CatchUp::CATCH_UP_LAST, 2, 59),
        (CatchUp::CATCH_UP_ALL, 61, 0),
    ] {
        let mut group = Group::new();
        group.submit(schedule("* * * * *", "", catch_up));
        group.settle();
        group.now = 60_000;
        group.settle();
        // One hour without a leader: sixty ticks, of which the newest is due right now.
        group.now += 60 * 60_000;
        group.elect();
        group.old = None;
        // Lost replies cause retry delays.
        for _ in 0..50 {
            group.settle();
            group.now += 200;
        }
        let row = views::schedule_row(&group.rows, "s")
            .expect("rows in memory can be read")
            .expect("the schedule exists");
        let state = row.get_schedule();
        assert_eq!((state.fired, state.skipped), (fired, skipped), "{catch_up:?}");
    }
}

#[test]
fn an_array_goes_through_its_window_under_changing_leaders_and_each_element_runs_once() {
    let mut group = Group::new();
    let mut spec = JobSpec {
        name: "a".into(),
        field_type: "command".into(),
        task_data: b"{}".to_vec(),
        ..JobSpec::default()
    };
    spec.set_array(ArraySpec { count: 500, max_parallel: 20, ..ArraySpec::default() });
    group.submit(Kind::submit_job(SubmitJob { spec: Some(spec).into(), ..SubmitJob::default() }));
    let node = raftgrid_proto::v1::Node { node_id: "n".into(), ..Default::default() };
    let mut register = raftgrid_proto::v1::RegisterNode { boot_nonce: 1, ..Default::default() };
    register.set_node(node);
    register.mut_node().mut_capacity().slots = 100;
    group.submit(Kind::register_node(register));
    let mut ran = 0;
    for _ in 0..5_000 {
        group.now += 10;
        if group.draw(15) == 0 {
            group.elect();
        }
        group.settle();
        let row = views::job_row(&group.rows, "a")
            .expect("rows in memory can be read")
            .expect("the job exists");
        if row.get_job().phase == JobPhase::JOB_COMPLETED {
            break;
        }
        let open = views::shown_tasks(&group.rows, &row).expect("rows in memory can be read");
        assert!(open.len() <= 20, "{} are open", open.len());
        for task in open.iter().filter(|task| task.status == TaskStatus::PENDING) {
            let mut assign = raftgrid_proto::v1::Assign::default();
            assign.assignments.push(raftgrid_proto::v1::Assignment {
                task_id: task.task_id.clone(),
                node_id: "n".into(),
                ..Default::default()
            });
            let epoch = group.apply(vec![command(Kind::assign(assign))]).remove(0).number;
            let final_status = TaskStatus::COMPLETED;
            let report = ReportResult {
                task_id: task.task_id.clone(),
                epoch,
                final_status,
                ..ReportResult::default()
            };
            group.submit(Kind::report_result(report));
            ran += 1;
        }
    }
    let row = views::job_row(&group.rows, "a")
        .expect("rows in memory can be read")
        .expect("the job exists");
    assert_eq!(
        (row.get_job().phase, row.elements_completed, ran),
        (JobPhase::JOB_COMPLETED, 500, 500)
    );
    assert_eq!(
        check_invariants(&group.rows).expect("rows in memory can be read"),
        Vec::<String>::new()
    );
}

#[test]
fn a_new_leader_resolves_the_remaining_dependents() {
    let mut group = Group::new();
    let task = |id: String, after: &str| {
        let mut submit =
            SubmitTask { task_id: id, task_type: "command".into(), ..SubmitTask::default() };
        if !after.is_empty() {
            let dependency = Dependency { task_id: after.into(), ..Dependency::default() };
            submit.mut_spec().depends_on.push(dependency);
        }
        Kind::submit_task(submit)
    };
    group.submit(task("root".into(), ""));
    for n in 0..900 {
        group.submit(task(format!("t{n}"), "root"));
    }
    let cancel = raftgrid_proto::v1::CancelTask { task_id: "root".into(), ..Default::default() };
    group.submit(Kind::cancel_task(cancel));
    let blocked = |group: &Group| {
        let status = TaskStatus::PENDING;
        views::count_tasks(&group.rows, status).expect("rows in memory can be read")
    };
    assert!(blocked(&group) > 600, "one command must not resolve all dependents");
    // A new leader finds the remaining dependents in the rows.
    group.elect();
    group.old = None;
    for _ in 0..100 {
        group.now += 200;
        group.settle();
    }
    assert_eq!(blocked(&group), 0);
    let again = group.apply(vec![command(Kind::resolve_dependents(ResolveDependents {
        task_sequence: 1,
        ..ResolveDependents::default()
    }))]);
    assert_eq!(again[0].outcome, raftgrid_proto::v1::Outcome::EXISTING);
}
