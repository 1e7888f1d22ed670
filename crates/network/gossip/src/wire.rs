//! The bytes of members and of the headers of `foca`. Numbers are big-endian.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut, TryGetError};
use foca::{Codec, Header, Message, State};

use crate::limits::TEXT_BYTES_MAX;
use crate::member::{Member, Replica, Role};

/// A member with its state.
pub(crate) type Update = foca::Member<Member>;

#[derive(Debug, thiserror::Error)]
#[error("the bytes are malformed, or don't fit into a datagram")]
pub(crate) struct WireError;

impl From<TryGetError> for WireError {
    fn from(_: TryGetError) -> Self {
        Self
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Wire {
    pub own_address: SocketAddr,
}

impl Codec<Member> for Wire {
    type Error = WireError;

    fn encode_header(
        &mut self,
        header: &Header<Member>,
        buf: impl BufMut,
    ) -> Result<(), WireError> {
        let (kind, probe, third) = match &header.message {
            Message::Ping(probe) => (0, *probe, None),
            Message::Ack(probe) => (1, *probe, None),
            Message::PingReq { target, probe_number } => (2, *probe_number, Some(target)),
            Message::IndirectPing { origin, probe_number } => (3, *probe_number, Some(origin)),
            Message::IndirectAck { target, probe_number } => (4, *probe_number, Some(target)),
            Message::ForwardedAck { origin, probe_number } => (5, *probe_number, Some(origin)),
            Message::Announce => (6, 0, None),
            Message::Feed => (7, 0, None),
            Message::Gossip => (8, 0, None),
            Message::Broadcast => (9, 0, None),
            Message::TurnUndead => (10, 0, None),
        };
        let mut bytes: Vec<u8> = vec![kind, probe];
        bytes.put_u16(header.src_incarnation);
        for member in [&header.src, &header.dst].into_iter().chain(third) {
            put_member(&mut bytes, member);
        }
        put_all(buf, &bytes)
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<Member>, WireError> {
        let kind = buf.try_get_u8()?;
        let probe_number = buf.try_get_u8()?;
        let src_incarnation = buf.try_get_u16()?;
        let src = get_member(&mut buf)?;
        let mut dst = get_member(&mut buf)?;
        let message = match kind {
            0 => Message::Ping(probe_number),
            1 => Message::Ack(probe_number),
            2 => Message::PingReq { target: get_member(&mut buf)?, probe_number },
            3 => Message::IndirectPing { origin: get_member(&mut buf)?, probe_number },
            4 => Message::IndirectAck { target: get_member(&mut buf)?, probe_number },
            5 => Message::ForwardedAck { origin: get_member(&mut buf)?, probe_number },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Broadcast,
            10 => Message::TurnUndead,
            _ => return Err(WireError),
        };
        if message == Message::Announce {
            // A seed may be any address that leads here, but `foca` accepts only the announced one.
            dst.address = self.own_address;
        }
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, update: &Update, buf: impl BufMut) -> Result<(), WireError> {
        let mut bytes: Vec<u8> = vec![match update.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        }];
        bytes.put_u16(update.incarnation());
        put_member(&mut bytes, update.id());
        put_all(buf, &bytes)
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Update, WireError> {
        let state = match buf.try_get_u8()? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Down,
            _ => return Err(WireError),
        };
        let incarnation = buf.try_get_u16()?;
        Ok(Update::new(get_member(&mut buf)?, incarnation, state))
    }
}

/// Writes all bytes or none.
fn put_all(mut buf: impl BufMut, bytes: &[u8]) -> Result<(), WireError> {
    if buf.remaining_mut() < bytes.len() {
        return Err(WireError);
    }
    buf.put_slice(bytes);
    Ok(())
}

fn put_member(bytes: &mut Vec<u8>, member: &Member) {
    match member.address.ip() {
        IpAddr::V4(ip) => {
            bytes.put_u8(4);
            bytes.put_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            bytes.put_u8(6);
            bytes.put_slice(&ip.octets());
        }
    }
    bytes.put_u16(member.address.port());
    bytes.put_u64(member.generation);
    // No replica has the id 0.
    let Some(replica) = member.replica() else { return bytes.put_u64(0) };
    bytes.put_u64(replica.node_id);
    for text in [&replica.cluster_id, &replica.raft_address, &replica.client_address] {
        // `Gossip::start` and `get_text` refuse longer texts.
        bytes.put_u8(text.len() as u8);
        bytes.put_slice(text.as_bytes());
    }
}

fn get_member(buf: &mut impl Buf) -> Result<Member, WireError> {
    let ip = match buf.try_get_u8()? {
        4 => IpAddr::from(buf.try_get_u32()?.to_be_bytes()),
        6 => IpAddr::from(buf.try_get_u128()?.to_be_bytes()),
        _ => return Err(WireError),
    };
    let port = buf.try_get_u16()?;
    let generation = buf.try_get_u64()?;
    let role = match buf.try_get_u64()? {
        0 => Role::Worker,
        node_id => {
            let cluster_id = get_text(buf)?;
            let raft_address = get_text(buf)?;
            let client_address = get_text(buf)?;
            // gRPC would also dial `unix:/path` or `dns://server/name`.
            if !is_destination(&raft_address) || !is_destination(&client_address) {
                return Err(WireError);
            }
            Role::Replica(Replica { node_id, cluster_id, raft_address, client_address })
        }
    };
    Ok(Member { address: SocketAddr::new(ip, port), generation, role })
}

fn get_text(buf: &mut impl Buf) -> Result<String, WireError> {
    let mut bytes = vec![0; usize::from(buf.try_get_u8()?)];
    buf.try_copy_to_slice(&mut bytes)?;
    String::from_utf8(bytes).ok().filter(|text| text.len() <= TEXT_BYTES_MAX).ok_or(WireError)
}

/// Whether `text` is host:port, and the port isn't 0.
pub(crate) fn is_destination(text: &str) -> bool {
    is_address(text) && text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>() != Ok(0))
}

/// Whether `text` is host:port.
pub(crate) fn is_address(text: &str) -> bool {
    let is_name = |host: &str| {
        !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    text.parse::<SocketAddr>().is_ok()
        || text
            .rsplit_once(':')
            .is_some_and(|(host, port)| is_name(host) && port.parse::<u16>().is_ok())
}
