//! Decodes the fields of Raft messages that the checkers need, independently of the code that
//! encoded them. The field numbers are those of raft-rs' `eraftpb.proto`.

use protobuf::CodedInputStream;

/// The message types that the checkers distinguish. The numbers in `kind` are those of
/// `MessageType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Entries were appended or refused.
    AppendResponse,
    RequestVote,
    RequestVoteResponse,
    /// Asks for a vote, or answers, without beginning a new term.
    PreVote,
    Other,
}

/// The decoded fields of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftMessage {
    pub kind: Kind,
    /// 0: the message belongs to no term.
    pub term: u64,
    /// The message's index, if its type has one.
    pub index: u64,
    pub reject: bool,
}

/// Decodes a message. Returns `None` if `data` isn't a valid one.
pub fn read(data: &[u8]) -> Option<RaftMessage> {
    let mut input = CodedInputStream::from_bytes(data);
    let mut message = RaftMessage { kind: Kind::Other, term: 0, index: 0, reject: false };
    while !input.eof().ok()? {
        let (field, wire_type) = input.read_tag_unpack().ok()?;
        match field {
            1 => message.kind = kind(input.read_raw_varint64().ok()?),
            4 => message.term = input.read_raw_varint64().ok()?,
            6 => message.index = input.read_raw_varint64().ok()?,
            10 => message.reject = input.read_raw_varint64().ok()? != 0,
            _ => input.skip_field(wire_type).ok()?,
        }
    }
    Some(message)
}

fn kind(number: u64) -> Kind {
    match number {
        4 => Kind::AppendResponse,
        5 => Kind::RequestVote,
        6 => Kind::RequestVoteResponse,
        17 | 18 => Kind::PreVote,
        _ => Kind::Other,
    }
}
