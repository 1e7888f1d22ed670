//! The tasks that run on this worker, by the token of their process. The task API uses it to
//! identify its callers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::v1::{Optimizer, ShardStep, SlicePort};
use raftgrid_trees::Transfers;
use sha2::{Digest, Sha256};

use crate::executor::LeaseId;
use crate::holder::Holder;
use crate::machine::gpu_pool::GpuPool;
use crate::meter::Meter;
use crate::parallel::SharedFile;
use crate::peers::Shelves;
use crate::progress::Progress;

/// Properties of an attempt that never change.
#[derive(Clone, Debug, Default)]
pub struct TaskFacts {
    pub node_id: String,
    /// The group that owns the task.
    pub group: String,
    /// The job; empty for a task without one.
    pub job_id: String,
    /// When the job was submitted, in cluster time. A later job may have the same name.
    pub job_created_at_ms: i64,
    pub task_id: String,
    /// Epoch of the lease.
    pub epoch: u64,
    /// Counts from 1.
    pub attempt: u32,
    /// 0 unless the task belongs to a train job.
    pub num_shards: u32,
    /// 0 unless the task belongs to a train job.
    pub rounds: u64,
    pub seed: u64,
    /// A JSON object.
    pub config_json: String,
    /// Whether this trainer creates model 0.
    pub init_task: bool,
    /// `None` unless its train job had a model from its script when the attempt began.
    pub optimizer: Option<Optimizer>,
    /// The cards that only this attempt may use.
    pub gpu_ids: Vec<String>,
    /// Paths that are stored when the task ends.
    pub outputs: Vec<String>,
    /// `None` unless the workers may be the aggregators of its job.
    pub holder: Option<Arc<Holder>>,
}

struct ServedModel {
    version: u64,
    file: SharedFile,
}

impl std::fmt::Debug for ServedModel {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ServedModel").field("version", &self.version).finish_non_exhaustive()
    }
}

/// A running attempt, as its process sees it.
#[derive(Debug, Default)]
pub struct TaskContext {
    facts: TaskFacts,
    pub(crate) meter: Meter,
    pub(crate) progress: Progress,
    fenced: AtomicBool,
    stop: Mutex<Option<String>>,
    result: Mutex<Option<String>>,
    /// By version: what its steps have announced of their models.
    announced_models: Mutex<BTreeMap<u64, ModelId>>,
    /// By version: the BLAKE3 of the models that its process has got.
    served_models: Mutex<BTreeMap<u64, [u8; 32]>>,
    last_model: Mutex<Option<ServedModel>>,
    /// The workers that hold the states of its newest steps, by the epochs of these states.
    pub state_holders: Mutex<BTreeMap<u64, SlicePort>>,
}

impl std::ops::Deref for TaskContext {
    type Target = TaskFacts;

    fn deref(&self) -> &TaskFacts {
        &self.facts
    }
}

impl From<TaskFacts> for TaskContext {
    fn from(facts: TaskFacts) -> Self {
        Self { facts, ..Self::default() }
    }
}

impl TaskContext {
    /// Identifies the attempt.
    pub fn lease(&self) -> LeaseId {
        LeaseId { task_id: self.task_id.clone(), epoch: self.epoch }
    }

    /// Whether the lease is lost. Then all further calls of the process are refused.
    pub fn is_fenced(&self) -> bool {
        self.fenced.load(Ordering::SeqCst)
    }

    /// Marks the lease as lost.
    pub fn fence(&self) {
        *self.last_model.lock() = None;
        self.fenced.store(true, Ordering::SeqCst);
    }

    /// Returns why the process should stop, or `None` if it may continue.
    pub fn stop_reason(&self) -> Option<String> {
        self.stop.lock().clone()
    }

    /// Asks the process to stop.
    pub fn ask_to_stop(&self, reason: &str) {
        *self.stop.lock() = Some(reason.to_owned());
    }

    /// Returns the result that the process set, if any.
    pub fn result(&self) -> Option<String> {
        self.result.lock().clone()
    }

    /// Sets the task's result: JSON of at most `RESULT_BYTES_MAX`, which the caller has to check.
    pub fn set_result(&self, json: String) {
        *self.result.lock() = Some(json);
    }

    /// Returns what a step has announced of a model version.
    pub fn announced_model(&self, version: u64) -> Option<ModelId> {
        self.announced_models.lock().get(&version).cloned()
    }

    /// Remembers what a step says about its model.
    pub fn note_step(&self, step: &ShardStep) {
        let id = ModelId {
            version: step.round,
            id: step.model_id.clone(),
            blake3: step.model_blake3.clone(),
        };
        insert_model(&mut self.announced_models.lock(), step.round, id);
    }

    /// Returns the BLAKE3 of the model that the process has got as this version, if any.
    pub fn served_model(&self, version: u64) -> Option<[u8; 32]> {
        self.served_models.lock().get(&version).copied()
    }

    /// Returns the model that the process has got last, if it has this version. The worker's cache
    /// may have dropped it for the models of another trainer.
    pub fn last_model(&self, version: u64) -> Option<SharedFile> {
        let last = self.last_model.lock();
        last.as_ref().filter(|last| last.version == version).map(|last| last.file.clone())
    }

    pub fn note_served_model(&self, version: u64, blake3: [u8; 32], file: SharedFile) {
        insert_model(&mut self.served_models.lock(), version, blake3);
        *self.last_model.lock() = Some(ServedModel { version, file });
    }
}

/// Only the newest versions stay, which are enough for a replay.
fn insert_model<T>(by_version: &mut BTreeMap<u64, T>, version: u64, model: T) {
    by_version.insert(version, model);
    while by_version.len() > 2 + REPLAYED_ROUNDS_MAX as usize {
        by_version.pop_first();
    }
}

/// Identifies a model of a job. The version alone doesn't, because a restored cluster can compute
/// it again with other bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelId {
    pub version: u64,
    /// See `ShardStep::model_id`.
    pub id: Vec<u8>,
    /// It is empty until a replica has confirmed the model, or its round is committed.
    pub blake3: Vec<u8>,
}

/// Called when a lease turns out to be lost.
pub type OnStale = Box<dyn Fn(LeaseId) + Send + Sync>;

#[derive(Default)]
pub struct TaskTable {
    by_token: Mutex<BTreeMap<String, Arc<TaskContext>>>,
    on_stale: Mutex<Option<OnStale>>,
    /// The queue of all attempts' chunks.
    pub transfers: Arc<Transfers>,
    pub shelves: Shelves,
    pub(crate) gpus: GpuPool,
}

impl TaskTable {
    /// Returns an empty table.
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Returns the attempt to which a token belongs.
    pub fn by_token(&self, token: &str) -> Option<Arc<TaskContext>> {
        self.by_token.lock().get(token).cloned()
    }

    /// Returns the holder to which the token of a slice port belongs.
    pub fn holder(&self, token: &[u8]) -> Option<Arc<Holder>> {
        // Digests are compared, so that the time says nothing about a token.
        let wanted = Sha256::digest(token);
        let tasks = self.by_token.lock();
        let mut holders =
            tasks.values().filter(|task| !task.is_fenced()).filter_map(|task| task.holder.as_ref());
        holders.find(|holder| Sha256::digest(&holder.token) == wanted).cloned()
    }

    /// Accepts calls with this token from now on.
    pub fn insert(&self, token: String, context: Arc<TaskContext>) {
        self.by_token.lock().insert(token, context);
    }

    /// Invalidates the token of an attempt that is over. Its calls that are still in progress end.
    pub fn remove(&self, lease: &LeaseId) {
        self.by_token.lock().retain(|_, context| {
            let over = context.lease() == *lease;
            if over {
                context.fence();
            }
            !over
        });
    }

    /// Returns the attempt with this lease.
    pub fn find(&self, lease: &LeaseId) -> Option<Arc<TaskContext>> {
        self.by_token.lock().values().find(|context| context.lease() == *lease).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<TaskContext>> {
        self.by_token.lock().values().cloned().collect()
    }

    /// Sets the function to call when a lease is lost.
    pub fn on_stale(&self, call: OnStale) {
        *self.on_stale.lock() = Some(call);
    }

    /// Handles a call of this attempt that the control plane refused with STALE_LEASE.
    pub fn stale(&self, context: &TaskContext) {
        context.fence();
        if let Some(call) = self.on_stale.lock().as_ref() {
            call(context.lease());
        }
    }
}
