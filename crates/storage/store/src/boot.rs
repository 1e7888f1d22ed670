//! Opens a data directory. The first start creates it. Later starts check that its parts match, and
//! remove what a crash left behind.
//!
//! The order of the steps matters:
//!
//! * The identity is checked before anything changes.
//! * The log database is opened before the tables. Its lock keeps other processes out, and it names
//!   the valid state directory.
//! * A new directory gets its tables, then its watermark, then the base of its log in one synced
//!   batch. Until that batch is durable, the directory counts as new, and the next start begins
//!   again.

use std::path::Path;

use raftgrid_base::{BoxError, mutant};
use raftgrid_raft_driver::{
    ConfState, DurableWatermark, Entry, HardState, Index, InitialState, LogReader, LogStore,
    NodeId, SnapshotMeta,
};
use uuid::Uuid;

use crate::codec::normalized;
use crate::disk::{Disk, DiskError, DiskErrorKind, LogDb};
use crate::durable_watermark::{self, WatermarkFile};
use crate::error::StoreError;
use crate::identity::{self, Identity};
use crate::layout::{Layout, is_staging, parse_state, state_name};
use crate::limits::{CLUSTER_ID_BYTES_MAX, MEMBERS_MAX, REPLAY_BYTES_MAX};
use crate::log::records::Base;
use crate::log::{self, RaftLog, Window};
use crate::peer_stores::PeerStores;
use crate::snapshot_store::SnapshotStore;
use crate::tables::StateTables;

/// How a replica starts. If the directory already has data, both modes open it. The list of
/// bootstrap members is then checked only through the cluster id, which is derived from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootMode {
    /// Start as a bootstrap member of a new cluster. All bootstrap members start with the same
    /// configuration and base.
    Bootstrap {
        /// Derived from the cluster's name and `bootstrap_members`, so that two different clusters
        /// refuse each other.
        cluster_id: String,
        /// Id of this replica. It must be one of `bootstrap_members`.
        node_id: NodeId,
        bootstrap_members: Vec<NodeId>,
    },
    /// Start empty, and wait for a snapshot from an existing cluster.
    Join {
        /// Id of the cluster to join.
        cluster_id: String,
        /// Id of this replica.
        node_id: NodeId,
    },
}

impl BootMode {
    fn cluster_id(&self) -> &str {
        match self {
            BootMode::Bootstrap { cluster_id, .. } | BootMode::Join { cluster_id, .. } => {
                cluster_id
            }
        }
    }

    fn node_id(&self) -> NodeId {
        match self {
            BootMode::Bootstrap { node_id, .. } | BootMode::Join { node_id, .. } => *node_id,
        }
    }

    /// Returns the configuration of a bootstrap member's first base, or `None` for a joiner.
    fn initial_conf(&self) -> Result<Option<ConfState>, StoreError> {
        let invalid = |cause: &str| Err(StoreError::BootstrapMembers { cause: cause.to_owned() });
        if self.node_id() == 0 {
            return invalid("node id 0 is not allowed");
        }
        if self.cluster_id().is_empty() || self.cluster_id().len() > CLUSTER_ID_BYTES_MAX {
            return invalid("the cluster id is empty or too long");
        }
        match self {
            BootMode::Join { node_id, .. } if mutant::on("joiner_founds_itself") => {
                Ok(Some(normalized(&ConfState { voters: vec![*node_id], ..ConfState::default() })))
            }
            BootMode::Join { .. } => Ok(None),
            BootMode::Bootstrap { node_id, bootstrap_members, .. } => {
                let conf = normalized(&ConfState {
                    voters: bootstrap_members.clone(),
                    ..ConfState::default()
                });
                if conf.voters.len() != bootstrap_members.len()
                    || bootstrap_members.contains(&0)
                    || bootstrap_members.len() > MEMBERS_MAX
                {
                    return invalid("a node id is listed twice, or is 0, or there are too many");
                }
                if !bootstrap_members.contains(node_id) {
                    return invalid("this replica is not on the list");
                }
                Ok(Some(conf))
            }
        }
    }
}

/// What the boot changed, for one line in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootReport {
    /// Whether the directory was new, or its first start had not finished.
    pub created: bool,
    /// Names of the leftover directories that were removed.
    pub removed: Vec<String>,
}

/// An opened data directory.
pub struct Booted<D: Disk> {
    pub identity: Identity,
    /// The raft log, for the driver.
    pub log: RaftLog<D>,
    /// The state tables, for the apply thread.
    pub tables: StateTables<D>,
    /// Snapshots, for the transport.
    pub snapshots: SnapshotStore<D>,
    /// The stores of other replicas, for the transport.
    pub peer_stores: PeerStores<D>,
    pub report: BootReport,
}

impl<D: Disk> Booted<D> {
    /// Whether the replica's id belongs to another directory (`PeerStores::set`).
    pub fn is_superseded(&self) -> bool {
        let known = self.peer_stores.store_of(self.identity.node_id);
        known.is_some_and(|known| known != *self.identity.store_uuid.as_bytes())
    }

    /// Visits the entries of the log from `after + 1` to `last`. For tools that replay it offline.
    pub fn each_entry(
        &self,
        after: Index,
        last: Index,
        mut visit: impl FnMut(&Entry) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let reader = self.log.reader();
        let mut next = after + 1;
        while next <= last {
            let entries = reader.entries(next, last + 1, REPLAY_BYTES_MAX).map_err(|error| {
                StoreError::Broken { action: "read the log", cause: error.to_string() }
            })?;
            for entry in &entries {
                visit(entry)?;
                next = entry.index + 1;
            }
        }
        Ok(())
    }
}

/// Opens data directories.
pub struct Store;

impl Store {
    /// Opens `dir`, or creates it. Returns `Busy` if another process has it open. After an error,
    /// no data is lost and nothing stays open.
    pub fn open<D: Disk>(disk: D, dir: &Path, mode: BootMode) -> Result<Booted<D>, StoreError> {
        Self::boot(disk, dir, mode, |_| Ok(()))
    }

    /// Like `open`, for a replica that talks to others. Fails if the directory was superseded.
    /// Before a bootstrap member creates a new cluster, this calls `may_create` with the id of its
    /// directory, if it has one. If that returns a reason against it, nothing is created, and the
    /// next start asks again.
    pub fn open_with<D: Disk>(
        disk: D,
        dir: &Path,
        mode: BootMode,
        may_create: impl FnOnce(Option<Uuid>) -> Result<(), BoxError>,
    ) -> Result<Booted<D>, StoreError> {
        let booted = Self::boot(disk, dir, mode, may_create)?;
        let dir = dir.display().to_string();
        let node = booted.identity.node_id;
        if booted.peer_stores.is_fenced(node) {
            return Err(StoreError::Fenced { dir, node });
        }
        if booted.is_superseded() {
            return Err(StoreError::Superseded { dir, node });
        }
        Ok(booted)
    }

    fn boot<D: Disk>(
        disk: D,
        dir: &Path,
        mode: BootMode,
        may_create: impl FnOnce(Option<Uuid>) -> Result<(), BoxError>,
    ) -> Result<Booted<D>, StoreError> {
        let initial_conf = mode.initial_conf()?;
        let layout = Layout::new(dir);
        let boot = Boot { disk, layout, mode };
        boot.run(initial_conf, may_create)
    }

    /// Checks `mode`, and that `dir` is new or belongs to this replica, as `open` does first. It
    /// only reads, so another process may have the directory open.
    pub fn check<D: Disk>(disk: &D, dir: &Path, mode: &BootMode) -> Result<(), StoreError> {
        mode.initial_conf()?;
        let layout = Layout::new(dir);
        match identity::read(disk, &layout)? {
            Some(identity) => {
                identity::check(&identity, &layout, mode.cluster_id(), mode.node_id())
            }
            None => Ok(()),
        }
    }

    /// Returns the identity of a directory, or `None` if it has none yet. Tools use it, and a start
    /// without a node id.
    pub fn identity<D: Disk>(disk: &D, dir: &Path) -> Result<Option<Identity>, StoreError> {
        identity::read(disk, &Layout::new(dir))
    }

    /// Replaces the identity of a directory, durably. For tools that make it part of a new cluster.
    pub fn set_identity<D: Disk>(
        disk: &D,
        dir: &Path,
        identity: &Identity,
    ) -> Result<(), StoreError> {
        identity::write(disk, &Layout::new(dir), identity)
    }
}

struct Boot<D: Disk> {
    disk: D,
    layout: Layout,
    mode: BootMode,
}

impl<D: Disk> Boot<D> {
    fn lost(&self, cause: impl Into<String>) -> StoreError {
        StoreError::LostLog { dir: self.layout.show(), cause: cause.into() }
    }

    fn corrupt(&self, cause: impl Into<String>) -> StoreError {
        StoreError::Corrupt { dir: self.layout.show(), cause: cause.into() }
    }

    /// Converts an error of the log database.
    fn log_error(&self, error: DiskError) -> StoreError {
        match error.kind {
            DiskErrorKind::Locked => StoreError::Busy { dir: self.layout.show() },
            DiskErrorKind::Corrupted | DiskErrorKind::Missing => self.lost(error.to_string()),
            DiskErrorKind::NoSpace | DiskErrorKind::Other => StoreError::Disk(error),
        }
    }

    fn run(
        self,
        initial_conf: Option<ConfState>,
        may_create: impl FnOnce(Option<Uuid>) -> Result<(), BoxError>,
    ) -> Result<Booted<D>, StoreError> {
        let disk = &self.disk;
        let layout = &self.layout;
        let cluster_id = self.mode.cluster_id();
        let node_id = self.mode.node_id();
        if let Some(identity) = identity::read(disk, layout)? {
            identity::check(&identity, layout, cluster_id, node_id)?;
        }
        disk.create_dir(&layout.root)?;
        let db = disk.open_log(&layout.log()).map_err(|error| self.log_error(error))?;
        // From here on, the lock of the log database keeps other processes out.
        let base = log::read_base(&db)
            .map_err(|error| self.log_error(error))?
            .map_err(|corrupt| self.lost(corrupt.0))?;
        let identity = self.open_identity(base.as_ref(), may_create)?;
        let created = base.is_none();
        let (base, watermark) = self.open_base(&db, base, initial_conf.as_ref())?;
        let mut removed = self.remove_leftovers(&base.state_dir)?;
        let snapshot_store = SnapshotStore::new(disk.clone(), layout.clone());
        removed.extend(snapshot_store.load()?);
        if disk.list(&layout.entry(&base.state_dir))?.is_empty() {
            return Err(self.corrupt(format!("the state directory {} is gone", base.state_dir)));
        }
        let window = log::load(&db, base, watermark.last_index)
            .map_err(|error| self.log_error(error))?
            .map_err(|corrupt| self.lost(corrupt.0))?;
        let tables = self.open_tables(&window, snapshot_store.clone())?;
        self.check_watermark(&window, &watermark)?;
        let watermark = self.renew_watermark(&db, &window, watermark)?;
        self.check_tables(&window, &tables)?;
        if initial_conf.is_some() && window.snapshot().index == 0 {
            return Err(StoreError::JoinerAsBootstrapMember { dir: layout.show() });
        }
        let mut hard_state = window.hard_state;
        hard_state.commit = hard_state.commit.max(tables.applied().0);
        let conf = tables.conf().cloned().unwrap_or_default();
        let initial = InitialState { hard_state, conf, applied: tables.applied().0 };
        let log = RaftLog::new(
            disk.clone(),
            layout.clone(),
            db,
            window,
            watermark,
            snapshot_store.clone(),
            initial,
        );
        let peer_stores = PeerStores::open(disk.clone(), layout.clone())?;
        Ok(Booted {
            identity,
            log,
            tables,
            snapshots: snapshot_store,
            peer_stores,
            report: BootReport { created, removed },
        })
    }

    /// Checks the identity of the directory, or writes one if the directory is new.
    fn open_identity(
        &self,
        base: Option<&Base>,
        may_create: impl FnOnce(Option<Uuid>) -> Result<(), BoxError>,
    ) -> Result<Identity, StoreError> {
        let disk = &self.disk;
        let layout = &self.layout;
        let cluster_id = self.mode.cluster_id();
        let node_id = self.mode.node_id();
        let found = identity::read(disk, layout)?;
        if base.is_none() && matches!(self.mode, BootMode::Bootstrap { .. }) {
            // Ask before the identity is written: after a refusal, the directory can be used to
            // join.
            may_create(found.as_ref().map(|identity| identity.store_uuid)).map_err(|cause| {
                StoreError::ClusterExists { dir: layout.show(), cause: cause.to_string() }
            })?;
        }
        let identity = match found {
            Some(identity) => {
                identity::check(&identity, layout, cluster_id, node_id)?;
                identity
            }
            None if base.is_some() => {
                return Err(self.corrupt("it contains a log, but no identity"));
            }
            None => identity::create(disk, layout, cluster_id, node_id)?,
        };
        Ok(identity)
    }

    /// Returns the base of the log and its watermark. Creates the log if it never existed.
    fn open_base(
        &self,
        db: &D::Log,
        base: Option<Base>,
        initial_conf: Option<&ConfState>,
    ) -> Result<(Base, DurableWatermark), StoreError> {
        match (base, durable_watermark::read(&self.disk, &self.layout)?) {
            (_, WatermarkFile::Corrupt) => Err(self.lost("the checksum of the mark is wrong")),
            (Some(_), WatermarkFile::Missing) => Err(self.lost("the file synced is missing")),
            (Some(base), WatermarkFile::Valid(watermark)) => Ok((base, watermark)),
            (None, WatermarkFile::Valid(watermark)) if watermark != DurableWatermark::default() => {
                Err(self.lost(format!("the log is empty, but it reached {}", watermark.last_index)))
            }
            (None, WatermarkFile::Missing | WatermarkFile::Valid(_)) => {
                Ok((self.create(db, initial_conf)?, DurableWatermark::default()))
            }
        }
    }

    /// Creates the tables, the watermark and the base of a new replica.
    fn create(&self, db: &D::Log, initial_conf: Option<&ConfState>) -> Result<Base, StoreError> {
        let disk = &self.disk;
        let layout = &self.layout;
        self.remove_leftovers("")?;
        let meta = match initial_conf {
            Some(conf) => SnapshotMeta { index: 1, term: 1, conf: conf.clone() },
            None => SnapshotMeta::default(),
        };
        let state_dir = state_name(meta.index, disk.nonce());
        {
            let snapshot_store = SnapshotStore::new(disk.clone(), layout.clone());
            let mut tables =
                StateTables::open(disk.clone(), layout.clone(), &state_dir, snapshot_store)?;
            if initial_conf.is_some() {
                tables.commit::<u8>(&[], (meta.index, meta.term), Some(&meta.conf))?;
            }
            tables.flush()?;
        }
        disk.sync_dir(&layout.entry(&state_dir))?;
        // This also makes the names of the identity, the tables and the log durable.
        durable_watermark::create(disk, layout)?;
        let hard_state = HardState { term: meta.term, vote: 0, commit: meta.index };
        let base = Base { state_dir, snapshot: meta };
        log::create(db, &base, &hard_state)?;
        if let Some(parent) = layout.root.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            disk.sync_dir(parent)?;
        }
        Ok(base)
    }

    /// Removes partly received snapshots and state directories that the log does not name. Returns
    /// their names.
    fn remove_leftovers(&self, current: &str) -> Result<Vec<String>, StoreError> {
        let mut removed = Vec::new();
        for entry in self.disk.list(&self.layout.root)? {
            let leftover = is_staging(&entry.name) || parse_state(&entry.name).is_some();
            if entry.is_dir && leftover && entry.name != current {
                self.disk.remove_dir(&self.layout.entry(&entry.name))?;
                removed.push(entry.name);
            }
        }
        Ok(removed)
    }

    fn open_tables(
        &self,
        window: &Window,
        snapshot_store: SnapshotStore<D>,
    ) -> Result<StateTables<D>, StoreError> {
        let name = &window.base.state_dir;
        StateTables::open(self.disk.clone(), self.layout.clone(), name, snapshot_store).map_err(
            |error| match error {
                StoreError::Disk(error)
                    if matches!(error.kind, DiskErrorKind::Corrupted | DiskErrorKind::Missing) =>
                {
                    self.corrupt(error.to_string())
                }
                // A view or checkpointer from an earlier open in this process still uses the
                // tables.
                StoreError::Disk(error) if error.kind == DiskErrorKind::Locked => {
                    StoreError::Busy { dir: self.layout.show() }
                }
                other => other,
            },
        )
    }

    /// Checks that the log contains everything that the watermark requires.
    fn check_watermark(
        &self,
        window: &Window,
        watermark: &DurableWatermark,
    ) -> Result<(), StoreError> {
        let state = &window.hard_state;
        if mutant::on("mark_not_compared") {
            return Ok(());
        }
        if watermark.last_index > window.last {
            return Err(self.lost(format!(
                "it ends at {}, but it reached {}",
                window.last, watermark.last_index
            )));
        }
        if watermark.last_index >= window.first()
            && window.term(watermark.last_index).ok() != Some(watermark.last_term)
        {
            return Err(self.lost(format!(
                "entry {} is not of term {}",
                watermark.last_index, watermark.last_term
            )));
        }
        if state.term < watermark.term {
            return Err(
                self.lost(format!("its term is {}, but it was {}", state.term, watermark.term))
            );
        }
        if state.term == watermark.term && watermark.vote != 0 && state.vote != watermark.vote {
            return Err(self.lost(format!(
                "its vote of term {} was for {}, not {}",
                watermark.term, watermark.vote, state.vote
            )));
        }
        if state.commit > window.last {
            return Err(self
                .lost(format!("it ends at {}, but {} was committed", window.last, state.commit)));
        }
        Ok(())
    }

    /// Writes the watermark of the log as it was found, durably. `raft-sync` writes it without an
    /// fsync, so after a power cut the file may contain an older one. Without this step, the next
    /// boot might not notice a loss.
    fn renew_watermark(
        &self,
        db: &D::Log,
        window: &Window,
        watermark: DurableWatermark,
    ) -> Result<DurableWatermark, StoreError> {
        let state = &window.hard_state;
        let last_term = window.term(window.last).map_err(|error| self.lost(error.to_string()))?;
        let last_index = window.last;
        let term = state.term;
        let vote = state.vote;
        let found = DurableWatermark {
            ready_number: watermark.ready_number,
            last_index,
            last_term,
            term,
            vote,
        };
        if found != watermark {
            // A killed process may have left entries that no fsync has covered yet.
            db.sync()?;
            durable_watermark::renew(&self.disk, &self.layout, &found)?;
        }
        Ok(found)
    }

    /// Checks that the tables are at an index of the log, and that their configuration is that of
    /// the base or a later one.
    fn check_tables(&self, window: &Window, tables: &StateTables<D>) -> Result<(), StoreError> {
        let (index, term) = tables.applied();
        let snapshot = window.snapshot();
        if index > window.last {
            return Err(self.lost(format!("it ends at {}, but {index} was applied", window.last)));
        }
        if index < window.truncated.0 {
            let start = window.first();
            return Err(self.corrupt(format!(
                "the state tables stand at {index}, but the log starts at {start}"
            )));
        }
        if window.term(index).ok() != Some(term) {
            return Err(self.lost(format!(
                "entry {index} does not have term {term}, with which it was applied"
            )));
        }
        let conf_matches = match (tables.conf(), snapshot.index) {
            // A joiner has no configuration until it gets a snapshot.
            (conf, 0) => conf.is_none() && index == 0,
            (None, _) => false,
            (Some(conf), _) => index > snapshot.index || *conf == normalized(&snapshot.conf),
        };
        if !conf_matches {
            return Err(self.corrupt(format!(
                "the configuration of the state tables at {index} differs from that of the log"
            )));
        }
        Ok(())
    }
}
