//! What a replica asks the leader, and the answers. The first byte of an encoding is its kind.

use bytes::{Buf, Bytes};
use raftgrid_raft_driver::NodeId;

/// Each request can be repeated without a further effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A command with its header. The answer has the encoded reply.
    Propose(Bytes),
    /// The answer has a number above those of all earlier answers.
    OpenSession,
    /// The answer has an index that covers all commands that were acknowledged before.
    ReadIndex,
    /// Adds a replica at an address. The answer says that it has caught up.
    AddLearner(NodeId, String),
    /// The same, and the answer says that it votes.
    AddVoter(NodeId, String),
    /// The answer has a number that changes while this replica catches up.
    Progress(NodeId),
    Remove(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Done(Bytes),
    /// Ask again, for this reason. The request may have taken effect.
    Retry(String),
    /// This request had no effect, for this reason.
    Refused(String),
    /// The command may have been applied, but the state has no reply to it.
    Forgotten,
}

fn tagged(kind: u8, parts: &[&[u8]]) -> Bytes {
    [&[kind], &parts.concat()[..]].concat().into()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Request {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Propose(payload) => tagged(1, &[payload]),
            Self::ReadIndex => tagged(2, &[]),
            Self::AddVoter(id, address) => tagged(3, &[&id.to_be_bytes(), address.as_bytes()]),
            Self::Remove(id) => tagged(4, &[&id.to_be_bytes()]),
            Self::OpenSession => tagged(5, &[]),
            Self::AddLearner(id, address) => tagged(6, &[&id.to_be_bytes(), address.as_bytes()]),
            Self::Progress(id) => tagged(7, &[&id.to_be_bytes()]),
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(match bytes.try_get_u8().ok()? {
            1 => Self::Propose(bytes),
            2 => Self::ReadIndex,
            3 => Self::AddVoter(bytes.try_get_u64().ok()?, text(&bytes)),
            4 => Self::Remove(bytes.try_get_u64().ok()?),
            5 => Self::OpenSession,
            6 => Self::AddLearner(bytes.try_get_u64().ok()?, text(&bytes)),
            7 => Self::Progress(bytes.try_get_u64().ok()?),
            _ => return None,
        })
    }
}

impl Answer {
    pub(crate) fn number(number: u64) -> Self {
        Self::Done(number.to_be_bytes().to_vec().into())
    }

    pub(crate) fn retry(why: impl ToString) -> Self {
        Self::Retry(why.to_string())
    }

    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Done(result) => tagged(1, &[result]),
            Self::Retry(why) => tagged(2, &[why.as_bytes()]),
            Self::Refused(why) => tagged(3, &[why.as_bytes()]),
            Self::Forgotten => tagged(4, &[]),
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Self {
        match bytes.try_get_u8() {
            Ok(1) => Self::Done(bytes),
            Ok(2) => Self::Retry(text(&bytes)),
            Ok(3) => Self::Refused(text(&bytes)),
            Ok(4) => Self::Forgotten,
            _ => Self::retry("the answer of the leader can't be decoded"),
        }
    }
}
