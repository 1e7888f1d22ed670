//! Serves the requests of this replica and of others. It never retries: the caller does.

use std::marker::PhantomData;
use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::Bytes;
use raftgrid_base::mutant;
use raftgrid_base::rows::RowsError;
use raftgrid_raft_driver::{
    ChangeError, Index, InvalidMembership, MembershipChange, NodeId, RaftHandle,
};
use raftgrid_store::{Disk, TablesReader};
use tokio::sync::oneshot;

use crate::clock::{Clock, Stamp};
use crate::codec::decode;
use crate::host::{Host, StoreId};
use crate::limits::{ADDRESS_BYTES_MAX, COMMAND_BYTES_MAX};
use crate::members::{self, Member};
use crate::overlay::Overlay;
use crate::request::{Answer, Request};
use crate::sessions::Header;
use crate::state_machine::StateMachine;
use crate::timers::Timers;

pub(crate) struct Leader<M, D: Disk> {
    pub(crate) id: NodeId,
    pub(crate) raft: RaftHandle,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) tables: TablesReader<D>,
    pub(crate) machine: PhantomData<fn() -> M>,
}

/// `Err` is an answer that ends the request early.
pub(crate) type Step<T> = Result<T, Answer>;

/// Starts a call of the driver, and waits for its callback.
async fn outcome<T: Send + 'static>(start: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> T {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |outcome| {
        let _ = sender.send(outcome);
    }));
    receiver.await.expect("the driver calls each callback")
}

fn refused<T>(why: impl Into<String>) -> Step<T> {
    Err(Answer::Refused(why.into()))
}

impl<M: StateMachine, D: Disk> Leader<M, D> {
    pub(crate) async fn serve(&self, from: NodeId, request: Request) -> Answer {
        // A replica that removes itself may have missed the answer.
        if !self.raft.status().conf.contains(from) && request != Request::Remove(from) {
            return Answer::retry(format!("replica {from} is not a member"));
        }
        let done = match request {
            Request::Propose(payload) => self.propose(from, payload).await,
            Request::OpenSession => self.open_session().await,
            Request::ReadIndex => self.read_index().await.map(Answer::number),
            Request::AddLearner(id, address) => self.add_learner(id, &address).await,
            Request::AddVoter(id, address) => self.add_voter(id, &address).await,
            Request::Progress(id) => self.progress(id).await,
            Request::Remove(id) => self.remove(id).await,
        };
        done.unwrap_or_else(|early| early)
    }

    async fn propose(&self, from: NodeId, payload: Bytes) -> Step<Answer> {
        let Some((_, command)) =
            Header::split(&payload).filter(|(header, _)| header.replica == from)
        else {
            return refused("the header of the command is invalid");
        };
        if command.len() > COMMAND_BYTES_MAX {
            return refused(format!(
                "the command has {} bytes, more than {COMMAND_BYTES_MAX}",
                command.len()
            ));
        }
        // In the log, such a command would stop every replica. An earlier leader may have accepted
        // it.
        if let Err(error) = decode::<M::Command>(command) {
            return Err(Answer::retry(format!("the leader can't read the command: {error}")));
        }
        Ok(self.append(&payload).await?.0)
    }

    async fn open_session(&self) -> Step<Answer> {
        let (_, position) = self.append(&[]).await?;
        Ok(Answer::number(position))
    }

    /// Stamps a command, which may be empty, and applies it. Also returns its position in the log.
    pub(crate) async fn append(&self, command: &[u8]) -> Step<(Answer, u64)> {
        let payload = self.stamp().await?.with(command);
        let done = outcome(|done| self.raft.propose(payload, done)).await.map_err(Answer::retry)?;
        // An entry has fewer than 2^16 payloads.
        Ok((Answer::decode(done.reply), done.index << 16 | u64::from(done.ordinal)))
    }

    /// Returns the present cluster time.
    pub(crate) async fn stamp(&self) -> Step<Stamp> {
        let term = self.raft.status().term;
        if let Some(stamp) = self.clock.stamp(term, self.host.now()) {
            return Ok(stamp);
        }
        if !mutant::on("embed_clock_starts_early") {
            self.read_index().await?;
        }
        self.clock.lead(term);
        self.clock.stamp(term, self.host.now()).ok_or_else(|| Answer::retry("the term has ended"))
    }

    pub(crate) fn timers(&self) -> Step<Timers> {
        self.read_rows(Timers::read)
    }

    /// Reads the state of this replica, however old it is.
    pub(crate) fn read_rows<T>(&self, read: impl FnOnce(&Overlay<'_>) -> T) -> Step<T> {
        let view = self.tables.view();
        let rows = Overlay::new(&view);
        let found = read(&rows);
        rows.finish().map_err(|error: RowsError| Answer::retry(error))?;
        Ok(found)
    }

    /// Returns when the state here has everything that was acknowledged before.
    async fn read_index(&self) -> Step<Index> {
        outcome(|done| self.raft.read(done)).await.map_err(Answer::retry)
    }

    async fn member(&self, id: NodeId) -> Step<Option<Member>> {
        self.read_index().await?;
        self.read_rows(|rows| members::get(rows, id))
    }

    /// Adds a learner, unless the replica is a member already.
    async fn add(&self, id: NodeId, address: &str) -> Step<()> {
        let has_port = address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<NonZeroU16>().is_ok());
        if !has_port || address.len() > ADDRESS_BYTES_MAX {
            return refused("the address is not host:port");
        }
        match self.member(id).await? {
            Some(Member::Removed) => {
                return refused(format!("replica {id} was removed; choose a new id"));
            }
            Some(Member::Added(known)) if known != address => {
                return refused(format!(
                    "replica {id} is already a member, at {known}; remove it, and choose a new id"
                ));
            }
            Some(Member::Added(_)) => {}
            None => match self
                .change(
                    MembershipChange::AddLearner { node: id },
                    members::context(id, address.as_bytes()),
                )
                .await
            {
                // An earlier attempt has just added it.
                Err(Answer::Refused(_)) if self.member(id).await?.is_some() => {}
                changed => changed?,
            },
        }
        Ok(())
    }

    fn store_of(&self, id: NodeId, address: &str) -> Step<StoreId> {
        self.host.store_of(id).ok_or_else(|| {
            Answer::retry(format!(
                "replica {id} doesn't answer at {address}; start it with the same cluster, \
                 founders and security, or remove it"
            ))
        })
    }

    async fn add_learner(&self, id: NodeId, address: &str) -> Step<Answer> {
        self.add(id, address).await?;
        let status = self.raft.status();
        if status.conf.voters.contains(&id) {
            return refused(format!("replica {id} votes already"));
        }
        self.store_of(id, address)?;
        match status.caught_up.contains(&id) {
            true => Ok(Answer::Done(Bytes::new())),
            false => Err(Answer::retry(format!("replica {id} hasn't caught up"))),
        }
    }

    /// Adds a learner, and promotes it if it has caught up.
    async fn add_voter(&self, id: NodeId, address: &str) -> Step<Answer> {
        self.add(id, address).await?;
        if self.raft.status().conf.voters.contains(&id) {
            return Ok(Answer::Done(Bytes::new()));
        }
        let store = self.store_of(id, address)?;
        match self
            .change(MembershipChange::Promote { node: id }, members::context(id, &store))
            .await
        {
            Ok(()) => Ok(Answer::Done(Bytes::new())),
            // Another call has just promoted or removed it. The next attempt finds out which.
            Err(Answer::Refused(why)) => Err(Answer::Retry(why)),
            Err(answer) => Err(answer),
        }
    }

    async fn progress(&self, id: NodeId) -> Step<Answer> {
        self.read_index().await?;
        let status = self.raft.status();
        let matched = status.progress.iter().find(|(member, ..)| *member == id);
        let matched = matched.map_or(0, |(_, index, _)| *index);
        Ok(Answer::number(matched.wrapping_add(self.host.snapshot_progress())))
    }

    async fn remove(&self, id: NodeId) -> Step<Answer> {
        if self.member(id).await? == Some(Member::Removed) {
            return Ok(Answer::Done(Bytes::new()));
        }
        if id == self.id {
            if self.raft.status().conf.voters == [id] {
                return refused(format!("replica {id} is the last voter"));
            }
            outcome(|done| self.raft.transfer_leadership(None, done))
                .await
                .map_err(Answer::retry)?;
            return Err(Answer::retry("the leader has changed"));
        }
        match self.change(MembershipChange::Remove { node: id }, Bytes::new()).await {
            // An earlier attempt has just removed it.
            Err(Answer::Refused(_)) if self.member(id).await? == Some(Member::Removed) => {}
            changed => changed?,
        }
        Ok(Answer::Done(Bytes::new()))
    }

    async fn change(&self, change: MembershipChange, context: Bytes) -> Step<()> {
        match outcome(|done| self.raft.change_membership(change, context, done)).await {
            Ok(_) => Ok(()),
            // A new leader has not heard from all voters yet.
            Err(ChangeError::Refused {
                reason: reason @ InvalidMembership::NoHealthyQuorum { .. },
            }) => Err(Answer::retry(reason)),
            Err(ChangeError::Refused { reason }) => refused(reason.to_string()),
            Err(error) => Err(Answer::retry(error)),
        }
    }
}
