//! A scripted control plane, and helpers for tests that run real processes through the real
//! workerd.
#![allow(dead_code, reason = "each test binary uses its part")]

mod memory_store;

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use raftgrid_proto::v1::*;
use raftgrid_worker::control_plane::ModelSink;
use raftgrid_worker::{ControlPlane, ControlPlaneError, LeaseId, ReadSeek, WorkerConfig};
use sha2::{Digest, Sha256};

/// Timeout for everything that a test waits for.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The value of the secret `KEY`.
pub(crate) const SECRET: &str = "open-sesame";

#[derive(Default)]
pub(crate) struct Script {
    /// Returned by the next poll.
    pub(crate) tasks: VecDeque<Task>,
    /// While this is set, heartbeats get no response.
    pub(crate) silent: bool,
    pub(crate) revoked: Vec<Lease>,
    pub(crate) stopping: Vec<Lease>,
    pub(crate) job: Job,
    /// Content of every artifact.
    pub(crate) artifact: Vec<u8>,
    pub(crate) artifact_fetches: usize,
    pub(crate) started: Vec<(String, u64)>,
    pub(crate) reports: Vec<ReportTaskResultRequest>,
    /// Uploaded pieces that no log has yet, by artifact id.
    pub(crate) log_pieces: BTreeMap<u64, Vec<u8>>,
    pub(crate) is_before_whole_logs: bool,
    pub(crate) refuses_log_pieces: bool,
    /// Stored outputs by name.
    pub(crate) stored: BTreeMap<String, Vec<u8>>,
    /// While this is set, uploads of outputs fail, and it counts them.
    pub(crate) failed_uploads: Option<usize>,
    /// By lease epoch.
    pub(crate) logs: BTreeMap<u64, (Vec<u8>, LogExtent)>,
    pub(crate) heartbeats: Vec<HeartbeatRequest>,
    /// Replaces `TTL_MS`.
    pub(crate) lease_ttl_ms: Option<u32>,
    pub(crate) deregistered: bool,
}

/// The scripted control plane.
#[derive(Default)]
pub(crate) struct FakeControlPlane {
    script: Mutex<Script>,
    changed: Condvar,
    pub(crate) store: memory_store::MemoryStore,
}

impl FakeControlPlane {
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        let result = change(&mut self.script.lock());
        self.changed.notify_all();
        result
    }

    /// Waits until `look` returns something.
    pub(crate) fn wait<T>(&self, what: &str, mut look: impl FnMut(&mut Script) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut script = self.script.lock();
        loop {
            if let Some(found) = look(&mut script) {
                return found;
            }
            assert!(Instant::now() < deadline, "timed out waiting for {what}");
            self.changed.wait_for(&mut script, Duration::from_millis(100));
        }
    }

    pub(crate) fn report_of(&self, epoch: u64) -> ReportTaskResultRequest {
        self.wait("a report", |script| {
            script.reports.iter().find(|report| report.lease_epoch == epoch).cloned()
        })
    }
}

/// So long that a pause of the machine fences no task.
const TTL_MS: u32 = 600_000;

impl ControlPlane for FakeControlPlane {
    fn heartbeat(
        &self,
        request: &HeartbeatRequest,
        _: Duration,
    ) -> Result<HeartbeatResponse, ControlPlaneError> {
        self.change(|script| {
            script.heartbeats.push(request.clone());
            if script.silent {
                return Err(ControlPlaneError::Unavailable("silent".to_owned()));
            }
            let mut response = HeartbeatResponse::new();
            response.set_acknowledged(true);
            response.set_incarnation(3);
            response.set_next_heartbeat_ms(50);
            response.set_lease_ttl_ms(script.lease_ttl_ms.unwrap_or(TTL_MS));
            response.set_revoked(script.revoked.clone().into());
            response.set_stopping(script.stopping.clone().into());
            Ok(response)
        })
    }
    fn poll(&self, request: &PollTaskRequest) -> Result<PollTaskResponse, ControlPlaneError> {
        let deadline = Instant::now() + Duration::from_millis(u64::from(request.wait_ms));
        let mut script = self.script.lock();
        while script.tasks.is_empty() && Instant::now() < deadline {
            self.changed.wait_for(&mut script, Duration::from_millis(20));
        }
        let mut response = PollTaskResponse::new();
        let count = script.tasks.len().min(request.max_tasks as usize);
        response.set_tasks(script.tasks.drain(..count).collect());
        Ok(response)
    }
    fn start_task(
        &self,
        request: &StartTaskRequest,
        _: Duration,
    ) -> Result<StartTaskResponse, ControlPlaneError> {
        self.change(|script| script.started.push((request.task_id.clone(), request.lease_epoch)));
        Ok(StartTaskResponse::new())
    }
    fn report(
        &self,
        request: &ReportTaskResultRequest,
        _: Duration,
    ) -> Result<ReportTaskResultResponse, ControlPlaneError> {
        self.change(|script| script.reports.push(request.clone()));
        Ok(ReportTaskResultResponse::new())
    }
    fn write_log(&self, lease: &LeaseId, write: &LogWrite) -> Result<LogExtent, ControlPlaneError> {
        self.change(|script| {
            if script.is_before_whole_logs {
                return Err(ControlPlaneError::Unimplemented("WriteLog".to_owned()));
            }
            let piece = script.log_pieces.remove(&write.artifact_id);
            let (log, extent) = script.logs.entry(lease.epoch).or_default();
            log.resize(write.offset as usize, b'?');
            log.extend_from_slice(piece.as_ref().unwrap_or(&write.data));
            extent.end = log.len() as u64;
            if piece.is_some() {
                extent.inline_from = extent.end;
            }
            Ok(extent.clone())
        })
    }
    fn deregister(&self, _: &DeregisterRequest, _: Duration) -> Result<(), ControlPlaneError> {
        self.change(|script| script.deregistered = true);
        Ok(())
    }
    fn put_log(&self, body: &mut dyn ReadSeek) -> Result<u64, ControlPlaneError> {
        let mut bytes = Vec::new();
        let read = body.read_to_end(&mut bytes);
        if read.is_err() || self.change(|script| script.refuses_log_pieces) {
            return Err(ControlPlaneError::Precondition("no piece is stored".to_owned()));
        }
        assert!(
            !bytes.starts_with(b"panic now"),
            "the test asks for a panic in the thread of the attempt"
        );
        Ok(self.change(|script| {
            let id = script.log_pieces.last_key_value().map_or(1, |(id, _)| id + 1);
            script.log_pieces.insert(id, bytes);
            id
        }))
    }
    fn job(&self, _: &str) -> Result<Job, ControlPlaneError> {
        Ok(self.change(|script| script.job.clone()))
    }
    fn next_shards(&self, _: &NextShardsRequest) -> Result<NextShardsResponse, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("not in this test".to_owned()))
    }
    fn fetch_model(&self, _: &ModelRequest, _: ModelSink<'_>) -> Result<(), ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("not in this test".to_owned()))
    }
    fn send_gradients(
        &self,
        _: &GradientChunk,
        _: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("not in this test".to_owned()))
    }
    fn init_model(
        &self,
        _: &InitModelChunk,
        _: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("not in this test".to_owned()))
    }
    fn secrets(&self, _: &LeaseId) -> Result<Vec<Label>, ControlPlaneError> {
        Ok(vec![Label { key: "KEY".to_owned(), value: SECRET.to_owned(), ..Label::default() }])
    }
    fn store(&self) -> &dyn raftgrid_trees::Store {
        &self.store
    }
    fn stat_artifact(&self, artifact: &str) -> Result<ArtifactInfo, ControlPlaneError> {
        if let Some(tree) = self.store.0.lock().trees.get(artifact) {
            return Ok(tree.clone());
        }
        let bytes = self.change(|script| script.artifact.clone());
        let total_bytes = bytes.len() as u64;
        let digest = Sha256::digest(&bytes).to_vec();
        Ok(ArtifactInfo {
            artifact_id: artifact.to_owned(),
            total_bytes,
            digest,
            ..ArtifactInfo::default()
        })
    }
    fn get_artifact(
        &self,
        artifact: &str,
        target: &mut dyn Write,
    ) -> Result<Vec<u8>, ControlPlaneError> {
        let bytes = self.change(|script| {
            script.artifact_fetches += 1;
            script.artifact.clone()
        });
        if bytes.is_empty() {
            return Err(ControlPlaneError::NotFound(artifact.to_owned()));
        }
        target.write_all(&bytes).map_err(|error| ControlPlaneError::Internal(error.to_string()))?;
        Ok(Sha256::digest(&bytes).to_vec())
    }
    fn put_artifact(
        &self,
        name: &str,
        body: &mut dyn ReadSeek,
    ) -> Result<String, ControlPlaneError> {
        let fails = self.change(|script| {
            let Some(count) = &mut script.failed_uploads else { return false };
            *count += 1;
            true
        });
        if fails {
            return Err(ControlPlaneError::Unavailable("there is no leader".to_owned()));
        }
        let mut bytes = Vec::new();
        body.rewind().and_then(|()| body.read_to_end(&mut bytes)).expect("readable");
        self.change(|script| script.stored.insert(name.to_owned(), bytes));
        Ok(name.to_owned())
    }
}

/// Returns a tar file with these files.
pub(crate) fn tar_of(files: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        builder.append_data(&mut header, name, text.as_bytes()).expect("memory");
    }
    builder.into_inner().expect("memory")
}

pub(crate) fn task(epoch: u64, task_type: &str, task_data: &str) -> Task {
    let mut task = Task::new();
    task.set_task_id(format!("task-{epoch}"));
    task.set_task_type(task_type.to_owned());
    task.set_task_data(task_data.as_bytes().to_vec());
    task.set_lease_epoch(epoch);
    task.set_attempt(1);
    task
}

/// Returns the folder of the attempt of `task(epoch, ..)` on a worker in `dir`.
pub(crate) fn attempt_folder(dir: &Path, epoch: u64) -> PathBuf {
    let lease = LeaseId { task_id: format!("task-{epoch}"), epoch };
    dir.join("tasks").join(lease.file_name())
}

pub(crate) fn config(dir: PathBuf) -> WorkerConfig {
    let mut config = WorkerConfig::new("node-1", dir, env!("CARGO_BIN_EXE_workerd"));
    config.slots = 4;
    config.stop_grace_ms = 300;
    config
}

pub(crate) fn silent() -> slog::Logger {
    raftgrid_telemetry::silent()
}

pub(crate) fn control_plane() -> Arc<FakeControlPlane> {
    Arc::new(FakeControlPlane::default())
}

/// Whether a process is running. Zombies don't count.
pub(crate) fn is_running(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| {
        !matches!(rest.trim_start().chars().next(), Some('Z' | 'X') | None)
    })
}

/// Waits until the process is stopped by a signal, or no longer.
pub(crate) fn wait_until_frozen(pid: i32, is_frozen: bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it lives").contains(") T ")
        != is_frozen
    {
        assert!(Instant::now() < deadline, "process {pid} is not in that state");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until the process has ended.
pub(crate) fn wait_until_dead(pid: i32) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while is_running(pid) {
        assert!(Instant::now() < deadline, "process {pid} still runs");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until `path` contains `lines` lines with numbers.
pub(crate) fn numbers_in(path: &std::path::Path, lines: usize) -> Vec<i32> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let whole = text.ends_with('\n');
        let numbers: Vec<i32> = text.lines().filter_map(|line| line.trim().parse().ok()).collect();
        if whole && numbers.len() >= lines {
            return numbers;
        }
        assert!(Instant::now() < deadline, "{} never had {lines} numbers: {text}", path.display());
        std::thread::sleep(Duration::from_millis(5));
    }
}
