//! Checkpoint folders: their snapshots, the one that an attempt gets, and the pause of a job.

use protobuf::Message;
use raftgrid_proto::checkpoints::{CHUNK_KIND, chunk_name};
use raftgrid_proto::v1::{CheckpointUpdate_oneof_kind as Update, Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{CLUSTER_VERSION, views};

use crate::common::*;

const JOB: &str = "job";

fn update(task_id: &str, epoch: u64, update: Update) -> Kind {
    Kind::update_checkpoints(UpdateCheckpoints {
        task_id: task_id.into(),
        epoch,
        update: Some(CheckpointUpdate { kind: Some(update), ..Default::default() }).into(),
        ..Default::default()
    })
}

fn set_version(version: u64) -> Kind {
    Kind::set_cluster_version(SetClusterVersion { version, ..SetClusterVersion::default() })
}

/// Returns the version of the snapshot that the attempt gets, or 0.
fn restored(world: &mut World, task_id: &str, epoch: u64) -> u64 {
    let reply = world.ok(update(task_id, epoch, Update::begin(true)));
    UpdateCheckpointsResponse::parse_from_bytes(&reply.data).expect("it decodes").version
}

/// Stores a chunk whose content is `text`, unless it exists.
fn chunk(world: &mut World, text: &str) -> u64 {
    let name = chunk_name(JOB, text);
    let known = views::find_artifact(&world.rows, &name).expect("readable");
    known.map_or_else(|| world.store_as("", CHUNK_KIND, &name, text), |row| row.artifact_id)
}

fn snapshot(world: &mut World, chunks: &[&str]) -> Update {
    let manifest = format!("manifest-{}", world.index);
    Update::commit(SnapshotCommit {
        manifest_artifact: chunk(world, &manifest),
        chunk_artifacts: chunks.iter().map(|text| chunk(world, text)).collect(),
        has_new_checkpoint: true,
        ..SnapshotCommit::default()
    })
}

/// A job of two members.
struct Gang {
    world: World,
    epoch: u64,
}

impl Gang {
    fn start() -> Self {
        Self::with_retries(100)
    }

    fn with_retries(retries: u32) -> Self {
        let mut spec = gang_spec(JOB, 2, 2);
        let task = spec.mut_task();
        task.mut_checkpoints().path = "out".into();
        task.retries_given = true;
        task.max_retries = retries;
        let mut gang = Self { world: World::with_nodes(), epoch: 0 };
        gang.world.ok(set_version(CLUSTER_VERSION));
        gang.world.ok(submit_job(spec));
        assert_eq!(gang.place(), 0);
        gang
    }

    /// Begins the next attempt. Returns the version that both members restore.
    fn place(&mut self) -> u64 {
        self.world.now_ms += 1_000;
        self.world.ok(assign(&[(&member(JOB, 0), "node-a"), (&member(JOB, 1), "node-b")]));
        self.epoch = self.world.row(&member(JOB, 0)).open_epoch;
        let [first, second] =
            [0, 1].map(|i| restored(&mut self.world, &member(JOB, i), self.epoch));
        assert_eq!(first, second);
        first
    }

    fn save(&mut self, chunks: &[&str]) {
        let snapshot = snapshot(&mut self.world, chunks);
        self.world.ok(update(&member(JOB, 0), self.epoch, snapshot));
    }

    fn save_as(&mut self, newest: &str) {
        let Update::commit(commit) = snapshot(&mut self.world, &[]) else { unreachable!() };
        let commit = Update::commit(SnapshotCommit { newest: newest.to_owned(), ..commit });
        self.world.ok(update(&member(JOB, 0), self.epoch, commit));
    }

    /// An empty `own_error` stands for a connection that its peer has closed.
    fn report_error(&mut self, index: u32, own_error: &str) {
        self.world.ok(report(&member(JOB, index), self.epoch, TaskStatus::FAILED, |it| {
            it.exit_code = 1;
            it.reason = if own_error.is_empty() { "closed by peer" } else { own_error }.to_owned();
            it.own_error = own_error.to_owned();
            it.backoff_ms = 500;
        }));
    }

    fn avoided_nodes(&self) -> Vec<String> {
        let row = views::job_row(&self.world.rows, JOB).expect("readable").expect("it exists");
        row.black_holes.into_iter().map(|hole| hole.node_id).collect()
    }

    fn report(&mut self, index: u32, status: TaskStatus) {
        self.world.ok(report(&member(JOB, index), self.epoch, status, |it| it.exit_code = 1));
    }

    fn fail(&mut self) {
        self.report(0, TaskStatus::FAILED);
        self.report(1, TaskStatus::FAILED);
    }

    fn lose_a_machine(&mut self) {
        self.report(0, TaskStatus::FAILED);
        self.world.ok(expire(&member(JOB, 1), self.epoch));
    }

    fn resume(&mut self, changes: JobChanges) -> CommandReply {
        let changes = Some(changes).into();
        self.world.run(Kind::resume_job(ResumeJob {
            job_id: JOB.into(),
            changes,
            ..Default::default()
        }))
    }

    fn has(&self, artifact: &str) -> bool {
        let row = views::find_artifact(&self.world.rows, artifact).expect("readable");
        row.is_some_and(|row| row.state == ArtifactState::ARTIFACT_COMMITTED)
    }

    fn phase(&self) -> JobPhase {
        self.world.job(JOB).phase
    }
}

#[test]
fn three_snapshots_stay_with_their_chunks_and_a_lost_upload_goes() {
    let mut gang = Gang::start();
    chunk(&mut gang.world, "lost");
    for own in ["a", "b", "c", "d"] {
        gang.save(&["frozen", own]);
    }
    let chunks = ["lost", "a", "b", "d", "frozen"].map(|text| gang.has(&chunk_name(JOB, text)));
    assert_eq!(chunks, [false, false, true, true, true]);
    assert_eq!([1, 2].map(|it| gang.has(&format!("job/checkpoints@{it}"))), [false, true]);
    let remove = RemoveArtifact { artifact: chunk_name(JOB, "d"), ..Default::default() };
    gang.world.must(Kind::remove_artifact(remove), Outcome::PRECONDITION);
}

#[test]
fn a_worker_can_discard_the_chunks_of_a_save_that_it_has_given_up() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    chunk(&mut gang.world, "void");
    gang.world.ok(update(&member(JOB, 0), gang.epoch, Update::discard(true)));
    assert_eq!(["a", "void"].map(|text| gang.has(&chunk_name(JOB, text))), [true, false]);
}

#[test]
fn a_damaged_snapshot_is_skipped_until_none_is_left() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    gang.save(&["b"]);
    gang.world.ok(update(&member(JOB, 1), gang.epoch, Update::damaged_version(2)));
    gang.lose_a_machine();
    assert_eq!(gang.place(), 1);
    let last = update(&member(JOB, 1), gang.epoch, Update::damaged_version(1));
    gang.world.must(last, Outcome::PRECONDITION);
}

#[test]
fn a_step_continues_from_its_snapshot_only_until_it_has_completed_with_other_code() {
    let mut world = World::with_nodes();
    world.raise_version();
    let mut step =
        DagTask { name: "fit".into(), field_type: "command".into(), ..Default::default() };
    step.mut_spec().mut_checkpoints().path = "out".into();
    let dag = vec![step].into();
    let spec = JobSpec { name: "pipe".into(), field_type: "dag".into(), dag, ..Default::default() };
    world.ok(submit_job(spec));
    let mut restored_versions = Vec::new();
    for status in [TaskStatus::FAILED, TaskStatus::COMPLETED, TaskStatus::COMPLETED] {
        let epoch = world.assign("pipe/fit", "node-a");
        restored_versions.push(restored(&mut world, "pipe/fit", epoch));
        let content = format!("content-{}", world.index);
        let name = chunk_name("pipe/fit", &content);
        let commit = SnapshotCommit {
            manifest_artifact: world.store_as("", CHUNK_KIND, &name, &content),
            has_new_checkpoint: true,
            ..SnapshotCommit::default()
        };
        world.ok(update("pipe/fit", epoch, Update::commit(commit)));
        world.ok(report("pipe/fit", epoch, status, |it| {
            it.exit_code = 65 * i32::from(status == TaskStatus::FAILED);
        }));
        let mut resume = ResumeJob { job_id: "pipe".into(), ..ResumeJob::default() };
        let bundle = world.store_as("", "bundle", "", &format!("code of {content}"));
        resume.mut_changes().mut_task().bundle_artifact = bundle.to_string();
        world.ok(Kind::resume_job(resume));
        world.check();
    }
    assert_eq!(restored_versions, [0, 1, 0]);
}

#[test]
fn a_loss_completes_a_job_only_if_its_final_snapshot_is_stored() {
    for (is_final, phase) in [(true, JobPhase::JOB_COMPLETED), (false, JobPhase::JOB_PAUSED)] {
        let mut gang = Gang::start();
        let Update::commit(commit) = snapshot(&mut gang.world, &["a"]) else { unreachable!() };
        let commit = Update::commit(SnapshotCommit { is_final, ..commit });
        gang.world.ok(update(&member(JOB, 0), gang.epoch, commit));
        gang.report(0, TaskStatus::COMPLETED);
        gang.world.ok(expire(&member(JOB, 1), gang.epoch));
        assert_eq!(gang.phase(), phase);
    }
}

#[test]
fn an_old_attempt_cannot_commit_and_a_repeated_commit_adds_nothing() {
    let mut gang = Gang::start();
    let first = update(&member(JOB, 0), gang.epoch, snapshot(&mut gang.world, &["a"]));
    gang.world.ok(first.clone());
    gang.world.ok(first);
    let late = update(&member(JOB, 0), gang.epoch, snapshot(&mut gang.world, &["b"]));
    gang.lose_a_machine();
    gang.world.must(late, Outcome::STALE_LEASE);
    assert_eq!(gang.place(), 1);
}

#[test]
fn a_lost_machine_is_no_failure_of_the_script() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    gang.save(&["b"]);
    for _ in 0..5 {
        gang.lose_a_machine();
        assert_eq!(gang.place(), 2);
    }
}

#[test]
fn a_bug_after_the_newest_checkpoint_pauses_the_job_although_it_catches_up() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    gang.save(&["b"]);
    let given = [(); 3].map(|()| {
        gang.fail();
        gang.place()
    });
    assert_eq!(given, [2, 2, 1]);
    gang.save(&["b"]);
    gang.fail();
    assert_eq!(gang.phase(), JobPhase::JOB_PAUSED);
    let changes = JobChanges { task_data: br#"{"argv":["fixed"]}"#.to_vec(), ..Default::default() };
    assert_eq!(gang.resume(changes.clone()).outcome, Outcome::OK);
    assert_eq!((gang.place(), gang.world.task(&member(JOB, 1)).task_data), (3, changes.task_data));
}

#[test]
fn the_only_snapshot_is_never_replaced_by_an_empty_folder() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    for _ in 0..2 {
        gang.fail();
        assert_eq!(gang.place(), 1);
    }
    let remove = RemoveArtifact { artifact: "job/checkpoints".into(), ..Default::default() };
    gang.world.ok(Kind::remove_artifact(remove));
    gang.world
        .must(update(&member(JOB, 0), gang.epoch, Update::begin(true)), Outcome::PRECONDITION);
}

#[test]
fn a_refusal_pauses_the_job_at_once() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    gang.world.ok(update(&member(JOB, 0), gang.epoch, Update::refusal("it did not resume".into())));
    assert_eq!(gang.resume(JobChanges::new()).outcome, Outcome::PRECONDITION, "one still stops");
    gang.report(1, TaskStatus::FAILED);
    assert!(gang.phase() == JobPhase::JOB_PAUSED && gang.world.job(JOB).reason.contains("resume"));
    gang.resume(JobChanges::new());
    assert_eq!(gang.place(), 1);
}

#[test]
fn snapshots_go_with_their_job_unless_they_have_another_name() {
    let mut gang = Gang::start();
    gang.save(&["a"]);
    let tag =
        NameArtifact { from: "job/checkpoints".into(), name: "best".into(), ..Default::default() };
    gang.world.ok(Kind::name_artifact(tag));
    gang.save(&["b"]);
    let chunks = ["a", "b"].map(|text| chunk(&mut gang.world, text).to_string());
    gang.report(0, TaskStatus::COMPLETED);
    gang.report(1, TaskStatus::COMPLETED);
    gang.world.ok(Kind::remove_job(RemoveJob { job_id: JOB.into(), ..Default::default() }));
    assert_eq!(chunks.each_ref().map(|id| gang.has(id)), [true, false]);
    let remove = RemoveArtifact { artifact: "best".into(), ..Default::default() };
    gang.world.ok(Kind::remove_artifact(remove));
    assert!(!gang.has(&chunks[0]) && !gang.has("job/checkpoints"));
}

#[test]
fn the_retry_of_a_task_continues_from_its_snapshot() {
    let mut world = World::with_nodes();
    let mut task =
        SubmitTask { task_id: JOB.into(), task_type: "command".into(), ..Default::default() };
    task.mut_spec().mut_checkpoints().path = "out".into();
    world.ok(Kind::submit_task(task));
    let epoch = world.assign(JOB, "node-a");
    let snapshot = snapshot(&mut world, &["a"]);
    world.ok(update(JOB, epoch, snapshot));
    world.ok(report(JOB, epoch, TaskStatus::FAILED, |it| it.exit_code = 65));
    let copy = world.ok(retry(JOB)).id;
    let epoch = world.assign(&copy, "node-a");
    assert_eq!(restored(&mut world, &copy, epoch), 1);
}

#[test]
fn a_folder_that_cannot_work_is_refused_with_its_job() {
    let mut world = World::with_nodes();
    let specs = [gang_spec(JOB, 1, 2), train_spec(JOB)].map(|spec| (spec, "out"));
    let paths = [".", "/", "../out", ""].map(|path| (gang_spec(JOB, 2, 2), path));
    for (mut spec, path) in specs.into_iter().chain(paths) {
        spec.mut_task().mut_checkpoints().path = path.into();
        assert!(world.must(submit_job(spec), Outcome::INVALID).message.contains("checkpoints"));
    }
}

#[test]
fn each_new_checkpoint_gives_all_retries_back_and_ends_the_delay() {
    let mut gang = Gang::with_retries(1);
    for step in 0..20 {
        gang.save_as(&format!("step-{step}"));
        gang.report_error(1, "ValueError");
        gang.report_error(0, "");
        assert_eq!(gang.phase(), JobPhase::JOB_RUNNING);
        assert!(gang.world.row(&member(JOB, 1)).not_before_ms <= gang.world.now_ms);
        gang.place();
    }
    assert!(gang.avoided_nodes().is_empty());
    gang.fail();
    assert_eq!(gang.phase(), JobPhase::JOB_PAUSED);
}

#[test]
fn a_program_that_saves_its_last_step_again_and_fails_does_not_restart_for_ever() {
    let mut gang = Gang::with_retries(3);
    let mut attempts = 0;
    while gang.phase() == JobPhase::JOB_RUNNING && attempts < 100 {
        if attempts > 0 {
            gang.place();
        }
        gang.save_as("last.pt");
        gang.fail();
        attempts += 1;
    }
    assert_eq!(attempts, 13);
}

#[test]
fn the_failure_of_a_gang_is_the_first_own_error_in_any_order_of_the_reports() {
    let orders = [
        [(0, ""), (1, "ValueError")],
        [(1, "ValueError"), (0, "")],
        [(1, "ValueError"), (0, "KeyError")],
    ];
    for reports in orders {
        let mut gang = Gang::with_retries(0);
        reports.into_iter().for_each(|(index, error)| gang.report_error(index, error));
        assert_eq!(gang.world.job(JOB).reason, "job/member-1 failed: ValueError");
        assert_eq!(gang.avoided_nodes(), ["node-b"]);
    }
}

#[test]
fn a_hang_is_shown_until_it_ends_and_its_restart_counts_as_a_failure() {
    let mut gang = Gang::start();
    let hang = |epoch, summary: &str, restarts| {
        let task_id = member(JOB, 1);
        let summary = summary.to_owned();
        Kind::report_hang(ReportHang { task_id, epoch, summary, restarts, ..Default::default() })
    };
    for summary in ["rank 1 is behind", ""] {
        gang.world.ok(hang(gang.epoch, summary, false));
        assert_eq!(gang.world.job(JOB).get_hang().summary, summary);
        assert_ne!(gang.world.task(&member(JOB, 0)).phase, Phase::PHASE_STOPPING);
    }
    let restart = hang(gang.epoch, "rank 1 is behind", true);
    gang.world.ok(restart.clone());
    gang.world.must(restart.clone(), Outcome::PRECONDITION);
    assert_eq!(gang.world.task(&member(JOB, 0)).phase, Phase::PHASE_STOPPING);
    gang.fail();
    gang.place();
    gang.world.must(restart, Outcome::STALE_LEASE);
    let job = gang.world.job(JOB);
    assert_eq!((job.get_hang().restarts, job.gang_user_failures), (1, 1));
}

#[test]
fn a_restart_has_its_cause_and_its_costs_and_all_times_add_up() {
    let mut gang = Gang::start();
    let began_ms = gang.world.now_ms;
    let progress = |gang: &mut Gang, after_ms, [start, first, last]: [u64; 3], has_ended| {
        gang.world.now_ms += after_ms;
        let progress = ProgramProgress {
            start_age_ms: start,
            has_steps: true,
            first_step_age_ms: first,
            last_step_age_ms: last,
            has_ended,
            ..ProgramProgress::default()
        };
        gang.world.ok(update(&member(JOB, 0), gang.epoch, Update::progress(progress)));
    };
    progress(&mut gang, 5_000, [4_000, 0, 0], false);
    gang.world.now_ms += 62_000;
    let Update::commit(commit) = snapshot(&mut gang.world, &[]) else { unreachable!() };
    let commit = SnapshotCommit { age_ms: 2_000, pause_ms: 3_000, ..commit };
    gang.world.ok(update(&member(JOB, 0), gang.epoch, Update::commit(commit)));
    progress(&mut gang, 20_000, [0, 0, 7_000], true);
    gang.lose_a_machine();
    gang.place();
    progress(&mut gang, 9_000, [6_000, 0, 0], false);

    let reply = gang.world.ok(update(&member(JOB, 0), gang.epoch, Update::begin(true)));
    let mut response = UpdateCheckpointsResponse::parse_from_bytes(&reply.data).expect("decodes");
    let goodput = response.take_status().take_goodput();
    let [restart] = goodput.get_restarts() else { panic!("{goodput:?}") };
    assert_eq!(restart.cause, "lease expired");
    let seconds = |ms: u64| (ms + 500) / 1_000;
    assert_eq!(restart.get_cost().parts().map(|(_, ms)| seconds(ms)), [7, 3, 6, 15]);
    assert_eq!([goodput.computing_ms, goodput.saving_ms].map(seconds), [57, 3]);
    let all_ms = goodput.computing_ms + goodput.losses().map(|(_, ms)| ms).sum::<u64>();
    // It has waited one second for its nodes.
    assert_eq!(seconds(all_ms) + 1, seconds(gang.world.now_ms - began_ms));
}

#[test]
fn a_standby_belongs_to_one_attempt() {
    let mut gang = Gang::start();
    let name = |epoch, node_id: &str| {
        let task_id = member(JOB, 0);
        let node_id = node_id.to_owned();
        Kind::name_standby(NameStandby { task_id, epoch, node_id, ..NameStandby::default() })
    };
    let first = gang.epoch;
    gang.world.must(name(first, "unknown"), Outcome::NOT_FOUND);
    gang.world.ok(name(first, "node-b"));
    assert_eq!(gang.world.row(&member(JOB, 0)).standby_node_id, "node-b");
    gang.fail();
    gang.place();
    assert_eq!(gang.world.row(&member(JOB, 0)).standby_node_id, "");
    gang.world.must(name(first, "node-b"), Outcome::STALE_LEASE);
}
