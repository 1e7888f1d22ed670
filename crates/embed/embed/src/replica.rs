//! The handle of a running replica.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::channel::oneshot;
use raftgrid_embed_core::{Error, Service, State, StateMachine};
use raftgrid_raft_driver::Status;
use raftgrid_store_rocks::RocksDisk;

use crate::backup::Backup;
use crate::config::Config;
use crate::error::StartError;
use crate::new_cluster;
use crate::start::{Running, start};

/// One replica of a state machine. Clones share it, and dropping the last one stops it. That blocks
/// until another replica has taken over as the leader, and the state is on disk.
///
/// Every replica takes every call, and forwards it to the leader. A call goes on across elections
/// and broken connections, until [`Config::call_timeout`].
///
/// If the disk fails or is full, the replica aborts the process. It could otherwise acknowledge
/// commands that it doesn't have.
pub struct Replica<M> {
    running: Arc<Running<M>>,
}

impl<M> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self { running: Arc::clone(&self.running) }
    }
}

impl<M: StateMachine> fmt::Debug for Replica<M> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Replica").field(&self.status()).finish()
    }
}

impl<M: StateMachine> Replica<M> {
    /// Opens the data directory and the port. It doesn't wait for a leader.
    ///
    /// The first start of a founder waits without limit until all founders have answered. One of
    /// them may know that the cluster exists, and that this replica has lost its data. Dropping the
    /// future ends that wait, and frees the port a moment later.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let (sender, started) = oneshot::channel();
        let thread = std::thread::Builder::new().name("replica-start".to_owned());
        let spawned = thread.spawn(move || {
            let started = start(&config, &|| !sender.is_canceled());
            let _ = sender.send(started);
        });
        spawned.map_err(|cause| StartError::Io { action: "start a thread", cause })?;
        Ok(Self { running: Arc::new(started.await.expect("the start doesn't panic")?) })
    }

    /// Prepares the data directory of `config` for a new cluster with the state of a
    /// [`backup`](Self::backup). It blocks. Afterwards, [`start`](Self::start) the replica with the
    /// same `config`, and add the other members. It refuses a backup that is incomplete or damaged.
    ///
    /// The directory must be empty. The only founder must be this replica, with an id that no
    /// earlier cluster has used. That keeps the old replicas out of the new cluster. They don't
    /// stop by themselves, so stop them first.
    pub fn restore(config: &Config, backup: impl AsRef<Path>) -> Result<(), StartError> {
        new_cluster::restore(config, backup.as_ref())
    }

    /// Like [`restore`](Self::restore), from the data directory of a stopped replica. It is the
    /// last resort when a majority is lost for good.
    ///
    /// The new cluster has all commands in that replica's log. Commands that only the lost replicas
    /// had are gone, even if they were acknowledged. So choose the replica with the highest
    /// [`Status::last`]. Its directory stays usable.
    pub fn recover(config: &Config, old_dir: impl AsRef<Path>) -> Result<(), StartError> {
        new_cluster::recover::<M>(config, old_dir.as_ref())
    }

    /// Applies `command` on all replicas, and returns its reply. The command is then durable on a
    /// majority, and was applied exactly once.
    ///
    /// After [`Error::Unavailable`], or if you drop the future, the command is applied once or
    /// never. Proposing it again makes a new command. To repeat it safely, give it an id that your
    /// state machine remembers.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        self.service()?.propose(command).await
    }

    /// Calls `read` with a state that has every command that any replica acknowledged before this
    /// call. So reads are linearizable. They write nothing to the log, and depend on no clock.
    ///
    /// `read` runs in the calling task, and may block it on the disk.
    pub async fn read<T>(&self, read: impl FnOnce(&State<'_, M::Value>) -> T) -> Result<T, Error> {
        self.service()?.read(read).await
    }

    /// Calls `read` with the state of this replica. It works without a majority, but the state may
    /// be old, and older than before a restart.
    pub fn read_local<T>(&self, read: impl FnOnce(&State<'_, M::Value>) -> T) -> Result<T, Error> {
        self.service()?.read_local(read)
    }

    /// Calls `check` with the state of this replica, now and whenever it has changed, until `check`
    /// returns a value. It has no timeout.
    ///
    /// `check` may miss a state between two others. As with [`read_local`](Self::read_local), the
    /// state may be old, so let the command that acts on it check again.
    pub async fn wait_for<T>(
        &self,
        check: impl FnMut(&State<'_, M::Value>) -> Option<T>,
    ) -> Result<T, Error> {
        self.service()?.wait_for(check).await
    }

    /// Returns the leader's id as soon as this replica knows a leader other than `known`. With 0,
    /// it waits for any leader. It has no timeout.
    pub async fn next_leader(&self, known: u64) -> Result<u64, Error> {
        self.service()?.next_leader(known).await
    }

    /// Returns as soon as this replica doesn't lead, also if it knows no other leader.
    ///
    /// A leader that is cut off notices that only after an election timeout. So two replicas can
    /// believe that they lead: use leadership to avoid double work, never as a lock.
    pub async fn leadership_lost(&self) -> Result<(), Error> {
        self.service()?.leadership_lost().await
    }

    /// Writes the state to the directory `target`, which must not exist. The backup has every
    /// command that was acknowledged before this call. Commands continue in the meantime. Its
    /// file `manifest.json` has the digest of each other file, and is written last.
    ///
    /// On the file system of the data directory, it shares files with that by hard links. So copy
    /// it to another disk.
    pub async fn backup(&self, target: impl AsRef<Path>) -> Result<(), Error> {
        self.read(|_| ()).await?;
        let target = target.as_ref();
        let backup = Backup {
            checkpointer: self.running.checkpointer.clone(),
            cluster_id: self.running.cluster_id.clone(),
            node_id: self.status().node,
            target: target.to_owned(),
        };
        let (sender, written) = oneshot::channel();
        std::thread::spawn(move || sender.send(backup.write()));
        written.await.expect("a backup doesn't panic").map_err(|error| Error::Refused {
            cause: format!("failed to write the backup {}: {error}", target.display()),
        })
    }

    /// Adds the replica `id`, which listens at `address` (host:port), and returns when it votes.
    ///
    /// The new replica first gets a snapshot. Until it has caught up, it doesn't count for a
    /// majority. The call waits as long as the replica makes progress. After
    /// [`Error::Unavailable`], call this again. Otherwise the replica remains without a vote.
    /// After a wrong address, remove the replica, and add it with a new id.
    pub async fn add_member(&self, id: u64, address: &str) -> Result<(), Error> {
        self.service()?.add_member(id, address).await
    }

    /// Like [`add_member`](Self::add_member), for a replica that never votes or leads. It serves
    /// all calls, and no commit waits for it. A later `add_member` gives it a vote.
    pub async fn add_learner(&self, id: u64, address: &str) -> Result<(), Error> {
        self.service()?.add_learner(id, address).await
    }

    /// Removes the replica `id`, which may be down. If it leads, another one takes over first. Its
    /// id can't be used again. After [`Error::Unavailable`], call this again.
    pub async fn remove_member(&self, id: u64) -> Result<(), Error> {
        self.service()?.remove_member(id).await
    }

    /// Returns the leader, the members and the log positions, as far as this replica knows them.
    pub fn status(&self) -> Arc<Status> {
        self.running.service.raft().status()
    }

    fn service(&self) -> Result<&Service<M, RocksDisk>, Error> {
        if self.running.superseded.load(Ordering::SeqCst) {
            return Err(Error::Refused {
                cause: StartError::LostData { id: self.status().node }.to_string(),
            });
        }
        Ok(&self.running.service)
    }
}
