//! A running replica. It implements the ports by calling its parts.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::Sender;
use parking_lot::Mutex;
use raftgrid_proto::v1::{
    AwaitPaceRequest, AwaitPaceResponse, BeginChunkRequest, BeginChunkResponse, Command,
    Command_oneof_kind, CommandReply, ExplainTaskResponse, HeartbeatRequest, HeartbeatResponse,
    MemberRow, NextShardsRequest, NextShardsResponse, PollTaskRequest, PollTaskResponse, PutMember,
    RecomputeRoundResponse,
};
use raftgrid_raft_driver::{PeerVersions, RaftHandle, Runner};
use raftgrid_state_machine::watched::Watched;
use raftgrid_state_machine::{Table, views};
use raftgrid_trees::limits::{ENTRIES_MAX, TAR_ENTRIES_MAX};
use slog::warn;

use crate::artifacts::chunks::FragmentUpload;
use crate::artifacts::copies::ServedFragment;
use crate::artifacts::gc::GcStop;
use crate::artifacts::incoming::{AnnouncedFragment, IncomingFragment};
use crate::artifacts::repairing_reader::RepairingReader;
use crate::artifacts::store::Artifacts;
use crate::artifacts::tree_reader::TreeReader;
use crate::leader::backoff::TaskBackoffs;
use crate::leader::inbox::LeaderInbox;
use crate::leader::questions::Question;
use crate::leader::shard_polls::ShardPolls;
use crate::leader::task_polls::TaskPolls;
use crate::log::change_feed::ChangeFeed;
use crate::log::disk_monitor::DiskGauge;
use crate::log::proposals::Proposals;
use crate::log::quota::ArtifactSettings;
use crate::log::reads;
use crate::log::views::Views;
use crate::ports::{
    CallError, Callback, Caller, CancelWait, Commands, DataPlane, Download, FragmentSink,
    Freshness, KvLeaseTime, Leader, ModelQuery, OpenedModel, Purpose, ReadView, Reads,
    SnapshotDownload, Upload, WakeCallback,
};
use crate::server::backup::OpenSnapshot;
use crate::server::membership::Membership;
use crate::server::row_counts::RowCounts;
use crate::timer::Timer;
use crate::training::aggregate::RoundAggregator;
use crate::training::models::Models;
use crate::training::uploads::Uploads;

/// How often the members are read again even without a change.
const MEMBERS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Gets all recorded members.
pub type MembersCallback = Arc<dyn Fn(&[MemberRow]) + Send + Sync>;

pub struct ReplicaConfig {
    pub driver: raftgrid_raft_driver::Config,
    /// Settings of the controllers.
    pub control: raftgrid_controllers::Config,
    /// Directory of the fragments.
    pub artifacts_dir: PathBuf,
    /// The bootstrap members with their addresses, including this replica.
    pub members: Vec<MemberRow>,
    /// host:port of the client API, as clients and other replicas reach it.
    pub client_address: String,
    pub disk_gauge: DiskGauge,
    pub artifacts: ArtifactSettings,
    /// Newest cluster version that this replica may run.
    pub cluster_version_max: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Driver(#[from] raftgrid_raft_driver::StartError),
    #[error(transparent)]
    Artifacts(#[from] raftgrid_fragments::FragmentError),
    /// The replicated state has a newer cluster version than this replica may run. Nothing was
    /// changed.
    #[error(
        "failed to start: the state in this data directory is at cluster version {found}, which \
         never falls, but this replica may run at most version {newest}; start a newer program, \
         or raise raft.cluster_version_max"
    )]
    TooNew {
        /// Version of the state.
        found: u64,
        /// Newest version that this replica may run.
        newest: u64,
    },
}

pub struct Replica {
    pub(crate) node: u64,
    pub(crate) client_address: String,
    pub(crate) handle: RaftHandle,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) backoff: TaskBackoffs,
    pub(crate) views: Arc<dyn Views>,
    pub(crate) change_feed: ChangeFeed,
    pub(crate) task_polls: Arc<TaskPolls>,
    pub(crate) shard_polls: Arc<ShardPolls>,
    pub(crate) artifacts: Arc<Artifacts>,
    pub(crate) models: Arc<Models>,
    pub(crate) aggregator: Arc<RoundAggregator>,
    pub(crate) membership: Arc<Membership>,
    /// The members of the settings. The first leader records them.
    pub(crate) bootstrap_members: Vec<MemberRow>,
    pub(crate) uploads: Uploads,
    pub(crate) leader: LeaderInbox,
    pub(crate) reads: Arc<reads::Reads>,
    pub(crate) row_counts: RowCounts,
    /// Turns of the raft thread, and the time at which `healthy` first saw that number.
    pub(crate) last_turn: Mutex<(u64, u64)>,
    pub(crate) timer: Timer,
    pub(crate) versions: PeerVersions,
    pub(crate) cluster_version_max: u64,
    pub(crate) flushed: Box<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) open_snapshot: OpenSnapshot,
    /// `None` for a stepped replica, and after `stop`.
    pub(crate) running: Mutex<Option<Running>>,
}

pub(crate) struct Running {
    pub(super) runner: Runner,
    pub(super) gc: GcStop,
    pub(super) scrubber: Sender<()>,
    pub(super) disk_monitor: Sender<()>,
    pub(super) threads: Vec<JoinHandle<()>>,
}

impl Replica {
    pub fn node(&self) -> u64 {
        self.node
    }

    pub fn handle(&self) -> &RaftHandle {
        &self.handle
    }

    /// For batches that other replicas forward.
    pub fn proposals(&self) -> &Arc<Proposals> {
        &self.proposals
    }

    /// The cluster versions of the other replicas. The transport reports them.
    pub fn versions(&self) -> &PeerVersions {
        &self.versions
    }

    pub(crate) fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns the address of a member's client API, or "" if it isn't known.
    pub fn client_address(&self, node: u64) -> String {
        if node == self.node {
            return self.client_address.clone();
        }
        self.members()
            .unwrap_or_default()
            .into_iter()
            .find(|row| row.node_id == node)
            .map_or_else(String::new, |row| row.client_address)
    }

    /// Returns the recorded members.
    pub fn members(&self) -> Result<Vec<MemberRow>, CallError> {
        let (rows, _) = self.views.view();
        views::members(rows.as_ref()).map_err(CallError::from)
    }

    /// Calls `callback` with the recorded members, now and after each change.
    pub fn watch_members(self: &Arc<Self>, callback: MembersCallback) {
        let (rows, position) = self.views.view();
        callback(&views::members(rows.as_ref()).unwrap_or_default());
        let this = Arc::downgrade(self);
        let watch_again = Box::new(move |_| {
            if let Some(this) = this.upgrade() {
                this.watch_members(callback);
            }
        });
        self.change_feed.wait_for_change(
            position,
            Some(vec![(Table::Member, Vec::new())]),
            MEMBERS_CHECK_INTERVAL,
            watch_again,
        );
    }

    /// Serves `ports::Peers::read_index` of another replica.
    pub fn read_index(&self, done: Callback<u64>) {
        self.reads.read_index(done);
    }

    /// Returns the rows that are applied here.
    pub fn view(&self) -> ReadView {
        let (rows, position) = self.views.view();
        ReadView { rows, position, age_ms: 0 }
    }

    /// Returns the highest index that is durable in the state tables.
    pub fn flushed_index(&self) -> u64 {
        (self.flushed)()
    }

    /// Opens the newest snapshot. Fails if its index is below `min_index`. Blocks on the disk.
    pub(crate) fn open_snapshot(
        &self,
        min_index: u64,
    ) -> Result<Box<dyn SnapshotDownload>, CallError> {
        (self.open_snapshot)(min_index)
    }

    /// Like `DataPlane::open_content`, for the one reader that takes a tree of any size. Blocks.
    pub fn open_for_export(&self, artifact_id: u64) -> Result<Box<dyn Download>, CallError> {
        self.open_as_file(&artifact_id.to_string(), ENTRIES_MAX)
    }

    fn open_as_file(
        &self,
        artifact: &str,
        entries_max: usize,
    ) -> Result<Box<dyn Download>, CallError> {
        let row = views::find_artifact(self.views.view().0.as_ref(), artifact)?;
        match row.filter(|row| row.is_tree) {
            Some(row) => Ok(Box::new(TreeReader::open(&self.artifacts, row, entries_max)?)),
            None => self.open_artifact(artifact),
        }
    }

    /// Stops all threads, dependents first. Does nothing if the replica is stopped.
    pub fn stop(&self) {
        let running = self.running.lock().take();
        let Some(running) = running else { return };
        self.leader.stop();
        drop(running.gc);
        drop(running.scrubber);
        drop(running.disk_monitor);
        running.runner.stop();
        self.timer.stop();
        for thread in running.threads {
            // A panic was already logged by its thread.
            let _ = thread.join();
        }
    }

    /// Records the id of this replica's data directory and its addresses, unless they are recorded.
    /// Other replicas then refuse another directory under the same node id, and find this one after
    /// it moved. `own` has the store id, and the addresses as far as they were configured for
    /// others.
    pub fn record_self(&self, members: &[MemberRow], own: &MemberRow) {
        let is_new = |known: &str, own: &str| !own.is_empty() && known != own;
        let missing = |row: &MemberRow| {
            row.store_uuid.is_empty()
                || is_new(&row.raft_address, &own.raft_address)
                || is_new(&row.client_address, &own.client_address)
                || is_new(&row.http_url, &own.http_url)
        };
        if !members.iter().any(|row| row.node_id == self.node() && missing(row)) {
            return;
        }
        let mut put = PutMember::new();
        put.set_node_id(self.node());
        put.set_store_uuid(own.store_uuid.clone());
        put.set_raft_address(own.raft_address.clone());
        put.set_client_address(own.client_address.clone());
        put.set_http_url(own.http_url.clone());
        let mut command = Command::new();
        command.kind = Some(Command_oneof_kind::put_member(put));
        // If the proposal is lost, the next call repeats it.
        self.propose(vec![command], Box::new(|_| ()));
    }
}

impl Commands for Replica {
    fn propose(&self, mut commands: Vec<Command>, done: Callback<Vec<CommandReply>>) {
        self.backoff.set_backoffs(&mut commands);
        self.proposals.propose(commands, done);
    }
}

impl Reads for Replica {
    fn read(&self, freshness: Freshness, done: Callback<ReadView>) {
        self.reads.read(freshness, done);
    }

    fn wait_for_change(
        &self,
        position: u64,
        watched: Option<Watched>,
        timeout: Duration,
        done: WakeCallback,
    ) -> CancelWait {
        let change_feed = self.change_feed.clone();
        let wait = self.change_feed.wait_for_client(position, watched, timeout, done);
        Box::new(move || wait.into_iter().for_each(|wait| change_feed.cancel(wait)))
    }
}

impl Leader for Replica {
    fn heartbeat(&self, request: HeartbeatRequest, done: Callback<HeartbeatResponse>) {
        let address = self.client_address.clone();
        let endpoints: Vec<String> = self
            .members()
            .unwrap_or_default()
            .into_iter()
            .map(|row| row.client_address)
            .filter(|it| !it.is_empty())
            .collect();
        self.leader.heartbeat(
            request,
            Box::new(move |answer| {
                done(answer.map(|mut response| {
                    response.set_leader_address(address);
                    response.set_endpoints(endpoints.into());
                    response
                }));
            }),
        );
    }

    fn poll_task(&self, request: PollTaskRequest, done: Callback<PollTaskResponse>) {
        self.task_polls.poll(request, done);
    }

    fn next_shards(&self, request: NextShardsRequest, done: Callback<NextShardsResponse>) {
        self.shard_polls.next_shards(request, done);
    }

    fn reject_state(&self, request: NextShardsRequest, done: Callback<NextShardsResponse>) {
        self.shard_polls.reject_state(request, done);
    }

    fn await_pace(&self, request: AwaitPaceRequest, done: Callback<AwaitPaceResponse>) {
        self.shard_polls.await_pace(request, done);
    }

    fn explain(&self, task_id: String, done: Callback<Option<ExplainTaskResponse>>) {
        let refusal = self.uploads.space_refusals.reason(&task_id);
        let refusal = refusal
            .map(|summary| ExplainTaskResponse { summary, ..ExplainTaskResponse::default() });
        self.leader.ask(Question::Explain(
            task_id,
            Box::new(move |found| done(found.map(|it| it.or(refusal)))),
        ));
    }

    fn kv_lease(&self, lease: i64, renew: bool, done: Callback<Option<KvLeaseTime>>) {
        self.leader.ask(Question::KvLease { lease, renew, done });
    }
}

impl DataPlane for Replica {
    fn begin_upload(
        &self,
        caller: &Caller,
        purpose: Purpose,
        total_bytes: Option<u64>,
        digest: Option<Vec<u8>>,
    ) -> Result<Box<dyn Upload>, CallError> {
        match purpose {
            Purpose::Fragment { chunk } => {
                Ok(Box::new(FragmentUpload::begin(&self.artifacts, caller, chunk, total_bytes)?))
            }
            purpose => self.uploads.begin(caller, purpose, total_bytes, digest),
        }
    }

    fn begin_chunk(
        &self,
        caller: &Caller,
        request: &BeginChunkRequest,
    ) -> Result<BeginChunkResponse, CallError> {
        self.proposals.disk_space.check()?;
        self.artifacts.begin_chunk(caller, request)
    }

    fn open_content(&self, artifact: &str) -> Result<Box<dyn Download>, CallError> {
        self.open_as_file(artifact, TAR_ENTRIES_MAX)
    }

    fn open_model(&self, query: &ModelQuery) -> Result<OpenedModel, CallError> {
        self.change_feed.note_read();
        let model = self.models.open(query)?;
        if query.lease_epoch == 0 && query.may_train {
            self.shard_polls.remember_model(query, model.head.version)?;
        }
        Ok(model)
    }

    fn open_artifact(&self, artifact: &str) -> Result<Box<dyn Download>, CallError> {
        let (rows, _) = self.views.view();
        let Some(row) = views::find_artifact(rows.as_ref(), artifact)? else {
            return Err(CallError::NotFound(views::explain_missing_artifact(
                rows.as_ref(),
                artifact,
            )?));
        };
        drop(rows);
        self.artifacts.wait_for_preparation(&row)?;
        Ok(Box::new(RepairingReader::new(self.artifacts.clone(), row)?))
    }

    fn discard_upload(&self, artifact_id: u64) {
        self.artifacts.abandon(artifact_id);
    }

    fn recompute(&self, job_id: &str, round: u64) -> Result<RecomputeRoundResponse, CallError> {
        self.aggregator.recompute(job_id, round)
    }

    fn start_checkpoint(&self, job_id: &str, model_artifact: u64) {
        self.aggregator.checkpoints.start(job_id.to_owned(), model_artifact);
    }

    fn fragment_sink(
        &self,
        artifact_id: u64,
        fragment: u64,
        total_bytes: u64,
        digest: Option<[u8; 32]>,
    ) -> Result<Box<dyn FragmentSink>, CallError> {
        self.proposals.disk_space.check()?;
        let announced = AnnouncedFragment { artifact_id, number: fragment, total_bytes, digest };
        let incoming = IncomingFragment::begin(&self.artifacts, announced).inspect_err(|error| {
            warn!(self.artifacts.logger, "fragment refused";
                "artifact" => artifact_id, "file" => fragment, "cause" => %error);
        });
        Ok(Box::new(incoming?))
    }

    fn open_fragment(
        &self,
        artifact_id: u64,
        fragment: u64,
    ) -> Result<Box<dyn Download>, CallError> {
        Ok(Box::new(ServedFragment::open(&self.artifacts, artifact_id, fragment)?))
    }
}
