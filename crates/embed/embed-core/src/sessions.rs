//! Applies each command once, however often it is proposed.
//!
//! These are the client sessions of Ongaro's dissertation, section 6.3, with each replica as a
//! client. The state keeps the reply to a command until the replica says that it no longer waits
//! for it. Ids rise across restarts, so sessions need no expiry.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use raftgrid_base::mutant;
use raftgrid_raft_driver::NodeId;

use crate::limits::REPLIES_KEPT_MAX;
use crate::overlay::Overlay;
use crate::tables::{FLOORS, REPLIES};

/// Numbers the commands of a replica: the incarnation of its process, and a counter, 64 bits each.
/// The incarnation is the position of a payload without a command that the process has asked for.
/// So no file is needed, which could be lost or be an old copy.
pub(crate) type CallId = u128;

/// The header of a command in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    /// The replica that waits for the reply.
    pub(crate) replica: NodeId,
    pub(crate) id: CallId,
    /// The replica no longer waits for its commands below this id.
    pub(crate) floor: CallId,
}

impl Header {
    /// Marks a payload of the registrar. No replica has the id 0.
    pub(crate) const REGISTRATION: Self = Self { replica: 0, id: 0, floor: 0 };

    pub(crate) fn is_registration(self) -> bool {
        self.replica == Self::REGISTRATION.replica
    }

    pub(crate) fn with(self, command: &[u8]) -> Bytes {
        let mut payload = Vec::new();
        payload.put_u64(self.replica);
        payload.put_u128(self.id);
        payload.put_u128(self.floor);
        payload.put_slice(command);
        payload.into()
    }

    /// Reverses `with`.
    pub(crate) fn split(mut payload: &[u8]) -> Option<(Self, &[u8])> {
        let replica = payload.try_get_u64().ok()?;
        let id = payload.try_get_u128().ok()?;
        let floor = payload.try_get_u128().ok()?;
        Some((Self { replica, id, floor }, payload))
    }
}

/// What the state knows about a command.
pub(crate) enum Seen {
    Never,
    /// It was applied, with this reply.
    Applied(Bytes),
    /// It may have been applied, so it must not be applied now.
    Forgotten,
}

/// Looks a command up, and deletes the replies that its replica no longer needs.
pub(crate) fn look_up(rows: &mut Overlay<'_>, header: Header) -> Seen {
    if header.id < floor(rows, header.replica) && !mutant::on("embed_floor_ignored") {
        return Seen::Forgotten;
    }
    raise_floor(rows, header.replica, header.floor);
    match rows.get(REPLIES, &reply_key(header.replica, header.id)) {
        Some(reply) if !mutant::on("embed_retry_applied_again") => {
            Seen::Applied(reply.into_owned().into())
        }
        _ => Seen::Never,
    }
}

pub(crate) fn record(rows: &mut Overlay<'_>, header: Header, reply: &[u8]) {
    rows.set(REPLIES, &reply_key(header.replica, header.id), Some(reply.to_vec()));
}

/// Deletes the replies of a removed replica. None of its commands is applied from now on.
pub(crate) fn close(rows: &mut Overlay<'_>, replica: NodeId) {
    raise_floor(rows, replica, CallId::MAX);
}

fn floor(rows: &Overlay<'_>, replica: NodeId) -> CallId {
    rows.get(FLOORS, &replica.to_be_bytes())
        .and_then(|row| (&*row).try_get_u128().ok())
        .unwrap_or(0)
}

fn raise_floor(rows: &mut Overlay<'_>, replica: NodeId, new: CallId) {
    let old = floor(rows, replica);
    if new <= old {
        return;
    }
    for (key, _) in
        rows.range(REPLIES, &reply_key(replica, old), &reply_key(replica, new), usize::MAX)
    {
        rows.set(REPLIES, &key, None);
    }
    rows.set(FLOORS, &replica.to_be_bytes(), Some(new.to_be_bytes().to_vec()));
}

fn reply_key(replica: NodeId, id: CallId) -> Vec<u8> {
    [&replica.to_be_bytes()[..], &id.to_be_bytes()].concat()
}

/// The commands for which this process waits.
pub(crate) struct Session {
    replica: NodeId,
    /// The next id, and the ids that are in use.
    ids: Mutex<(CallId, BTreeSet<CallId>)>,
}

/// Keeps the reply to one command in the state.
pub(crate) struct Waiting<'a> {
    session: &'a Session,
    pub(crate) header: Header,
}

impl Session {
    pub(crate) fn new(replica: NodeId, incarnation: u64) -> Self {
        Self { replica, ids: Mutex::new((CallId::from(incarnation) << 64, BTreeSet::new())) }
    }

    pub(crate) fn begin(&self) -> Waiting<'_> {
        let (next, waiting) = &mut *self.ids.lock();
        let id = *next;
        *next += 1;
        waiting.insert(id);
        let floor = waiting.first().copied().unwrap_or(id).max(id.saturating_sub(REPLIES_KEPT_MAX));
        Waiting { session: self, header: Header { replica: self.replica, id, floor } }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.session.ids.lock().1.remove(&self.header.id);
    }
}
