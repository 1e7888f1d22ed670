//! Brings commands into the Raft log. The leader adds cluster time and proposes them; a follower
//! forwards them to the leader, once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::bounded;
use parking_lot::Mutex;
use protobuf::{CodedInputStream, Message};
use raftgrid_os::clock::{Clock, receive};
use raftgrid_os::pool::Pool;
use raftgrid_proto::limits::COMMAND_BYTES_MAX;
use raftgrid_proto::v1::{Command, CommandBatch, CommandReply};
use raftgrid_raft_driver::{PeerVersions, ProposeError, RaftHandle, Role};
use raftgrid_state_machine::minimum_version;

use crate::limits::PROPOSE_WAIT_MS;
use crate::log::cluster_time::ClusterTime;
use crate::log::disk_space::DiskSpace;
use crate::metrics::Metrics;
use crate::ports::{CallError, Callback, Commands, Peers};

/// Proposes commands for the whole replica.
pub struct Proposals {
    pub handle: RaftHandle,
    /// For forwarding to the leader.
    pub peers: Arc<dyn Peers>,
    pub clock: Arc<dyn Clock>,
    pub cluster_time: Mutex<ClusterTime>,
    /// How long replies are kept for retries. Batches carry it, so that all replicas use the same
    /// value.
    pub(crate) request_age_ms: u64,
    pub(crate) disk_space: DiskSpace,
    /// For the current cluster version.
    pub(crate) versions: PeerVersions,
    pub(crate) metrics: Arc<Metrics>,
    /// For forwarding, which blocks.
    pub pool: Pool,
}

impl Proposals {
    /// Proposes a batch on this replica. Fails with `NotLeader` on a follower.
    pub fn propose_local(&self, mut batch: CommandBatch, done: Callback<Vec<CommandReply>>) {
        let done = self.with_metrics(done);
        let status = self.handle.status();
        // Only the leader may set the time.
        if status.role != Role::Leader {
            return done(Err(CallError::NotLeader { leader: status.leader }));
        }
        if let Err(full) =
            self.disk_space.check_commands(batch.get_commands(), status.lacks_disk_space)
        {
            return done(Err(full));
        }
        if let Err(new) = self.check_version(batch.get_commands()) {
            return done(Err(new));
        }
        let stamp = {
            let mut time = self.cluster_time.lock();
            let stamp = time.stamp(self.clock.monotonic_ms(), self.clock.wall_ms());
            if raftgrid_base::mutant::on("cluster_time_from_wall_clock") {
                self.clock.wall_ms()
            } else {
                stamp
            }
        };
        batch.set_cluster_time_ms(stamp);
        batch.set_request_age_ms(self.request_age_ms);
        for command in batch.commands.iter_mut().filter(|command| command.has_commit_model()) {
            command.mut_commit_model().term = status.term;
        }
        let Ok(payload) = batch.write_to_bytes() else {
            return done(Err(CallError::Invalid("the request cannot be encoded".to_owned())));
        };
        if payload.len() > COMMAND_BYTES_MAX {
            return done(Err(CallError::Invalid(format!(
                "the request is {} bytes as a command; the limit is {COMMAND_BYTES_MAX}: put \
                 the bytes into an artifact",
                payload.len()
            ))));
        }
        self.handle.propose(
            Bytes::from(payload),
            Box::new(move |outcome| {
                done(outcome.map_err(propose_failed).and_then(|it| decode_replies(&it.reply)))
            }),
        );
    }

    /// Moves cluster time forward to `unix_ms` (0: to the wall clock). Returns the times before and
    /// after, once a batch with the new time is committed.
    pub fn set_time(&self, unix_ms: u64, done: Callback<(u64, u64)>) {
        let status = self.handle.status();
        if status.role != Role::Leader {
            return done(Err(CallError::NotLeader { leader: status.leader }));
        }
        let (before, to) = {
            let mut time = self.cluster_time.lock();
            let to = if unix_ms == 0 { self.clock.wall_ms() } else { unix_ms };
            let before = time.stamp(self.clock.monotonic_ms(), self.clock.wall_ms());
            if !time.advance_to(to, self.clock.monotonic_ms()) {
                return done(Err(CallError::Precondition(format!(
                    "cluster time is {before} ms since 1970, which is after {to}; it never goes \
                     back"
                ))));
            }
            (before, to)
        };
        // Every batch carries the time, even an empty one.
        self.propose_local(
            CommandBatch::new(),
            Box::new(move |replies| done(replies.map(|_| (before, to)))),
        );
    }

    /// Refuses commands that need a newer cluster version. An older replica could misread them.
    fn check_version(&self, commands: &[Command]) -> Result<(), CallError> {
        if commands.iter().any(|command| command.kind.is_none()) {
            return Err(CallError::Precondition(
                "the leader doesn't know this command; upgrade all replicas".to_owned(),
            ));
        }
        let current = self.versions.current();
        let needed =
            commands.iter().filter_map(|command| command.kind.as_ref()).map(minimum_version).max();
        match needed.filter(|needed| *needed > current) {
            Some(needed) => Err(CallError::Precondition(format!(
                "needs cluster version {needed}, the cluster is at {current}"
            ))),
            None => Ok(()),
        }
    }

    fn with_metrics(&self, done: Callback<Vec<CommandReply>>) -> Callback<Vec<CommandReply>> {
        let metrics = self.metrics.clone();
        let clock = self.clock.clone();
        let started_us = self.clock.monotonic_us();
        Box::new(move |outcome| {
            metrics
                .proposed(clock.monotonic_us().saturating_sub(started_us), outcome.as_ref().err());
            done(outcome);
        })
    }

    /// Proposes a batch that a follower forwarded. It is not forwarded again.
    pub fn propose_forwarded(&self, batch: CommandBatch, done: Callback<Vec<CommandReply>>) {
        self.propose_local(batch, done);
    }

    /// Proposes commands and waits for the replies. Blocks. Fails with `Unknown` after
    /// `PROPOSE_WAIT_MS`.
    pub fn propose_and_wait(&self, commands: Vec<Command>) -> Result<Vec<CommandReply>, CallError> {
        let (sender, outcome) = bounded(1);
        self.propose(
            commands,
            Box::new(move |it| {
                let _ = sender.send(it);
            }),
        );
        receive(&*self.clock, &outcome, Duration::from_millis(PROPOSE_WAIT_MS))
            .unwrap_or(Err(CallError::Unknown))
    }

    /// Proposes one command and waits for its reply. Blocks.
    pub fn propose_one(&self, command: Command) -> Result<CommandReply, CallError> {
        let replies = self.propose_and_wait(vec![command])?;
        replies
            .into_iter()
            .next()
            .ok_or_else(|| CallError::Internal("failed to get the reply of a command".to_owned()))
    }
}

impl Commands for Proposals {
    fn propose(&self, commands: Vec<Command>, done: Callback<Vec<CommandReply>>) {
        let batch = CommandBatch { commands: commands.into(), ..Default::default() };
        let status = self.handle.status();
        if status.role == Role::Leader {
            self.propose_local(batch, done);
        } else {
            self.forward(status.leader, batch, done);
        }
    }
}

impl Proposals {
    fn forward(&self, leader: u64, batch: CommandBatch, done: Callback<Vec<CommandReply>>) {
        // An older leader can't tell that a command is too new.
        if let Err(new) = self.check_version(batch.get_commands()) {
            return done(Err(new));
        }
        self.metrics.forwarded.inc();
        if leader == 0 {
            return done(Err(CallError::Unavailable("there is no leader now".to_owned())));
        }
        let Ok(slot) = self.pool.slot() else {
            return done(Err(CallError::Busy("too many calls are being forwarded".to_owned())));
        };
        let peers = self.peers.clone();
        slot.run(Box::new(move || {
            let wait = Duration::from_millis(PROPOSE_WAIT_MS);
            peers.propose(leader, batch, wait, Box::new(move |replies| done(forwarded(replies))));
        }));
    }
}

fn forwarded(
    replies: Result<Vec<CommandReply>, CallError>,
) -> Result<Vec<CommandReply>, CallError> {
    match replies {
        Ok(replies) => Ok(replies),
        // A forwarded batch is not forwarded again.
        Err(CallError::NotLeader { .. }) => {
            Err(CallError::Unavailable("leadership is changing".to_owned()))
        }
        // The leader refuses this replica, not the caller.
        Err(CallError::Precondition(why)) => Err(CallError::Unavailable(why)),
        Err(error) => Err(error),
    }
}

fn propose_failed(error: ProposeError) -> CallError {
    match error {
        ProposeError::NotLeader { leader } => CallError::NotLeader { leader },
        ProposeError::Busy => CallError::Busy("this replica is busy".to_owned()),
        ProposeError::TooLarge => {
            CallError::Invalid(format!("a command is larger than {COMMAND_BYTES_MAX} bytes"))
        }
        ProposeError::Superseded => {
            CallError::Unavailable("leadership changed before the command was committed".to_owned())
        }
        ProposeError::Unknown => CallError::Unknown,
        ProposeError::Stopped => CallError::Unavailable("this replica is shutting down".to_owned()),
    }
}

/// Encodes the replies of one batch, each after its length.
pub(crate) fn encode_replies(replies: &[CommandReply]) -> Vec<u8> {
    let mut out = Vec::new();
    for reply in replies {
        reply.write_length_delimited_to_vec(&mut out).expect("a reply can be encoded into memory");
    }
    out
}

/// Reverses `encode_replies`.
pub(crate) fn decode_replies(bytes: &[u8]) -> Result<Vec<CommandReply>, CallError> {
    let mut input = CodedInputStream::from_bytes(bytes);
    let mut replies = Vec::new();
    let failed =
        |error| CallError::Internal(format!("failed to decode the reply of a command: {error}"));
    while !input.eof().map_err(failed)? {
        replies.push(input.read_message::<CommandReply>().map_err(failed)?);
    }
    Ok(replies)
}
