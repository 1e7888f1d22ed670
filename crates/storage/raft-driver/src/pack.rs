//! Packs many proposals into one log entry, so that they share its cost in protobuf, raft and log
//! keys.
//!
//! A packed entry is one framing byte, then for each payload its length (u32, little endian) and
//! its bytes. An entry without data has no payloads; a new leader writes one. Any other framing is
//! an error. A replica must not skip an entry that it cannot read, because its state would differ
//! from that of the other replicas.

use bytes::{BufMut, Bytes, BytesMut};

use crate::limits::{ENTRY_BYTES_MAX, ENTRY_PAYLOADS_MAX, PAYLOAD_BYTES_MAX};

const FRAMING_V1: u8 = 1;
/// Bytes of the framing byte and one length.
pub const FRAME_BYTES: usize = 1 + LENGTH_BYTES;
const LENGTH_BYTES: usize = 4;

const _: () = assert!(PAYLOAD_BYTES_MAX + FRAME_BYTES < ENTRY_BYTES_MAX);

/// Why an entry cannot be unpacked. The replica must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnpackError {
    /// The entry was written by a newer version, or is corrupt.
    #[error("failed to unpack an entry: unknown framing {0}")]
    UnknownFraming(u8),
    /// The entry is corrupt.
    #[error("failed to unpack an entry: it ends within a payload")]
    Truncated,
    /// The entry is corrupt, or was written without the limit.
    #[error("failed to unpack an entry: a payload of {0} bytes is over the limit")]
    PayloadTooLarge(usize),
}

/// Packs as many of `payloads`, in order, as fit into one entry. Returns the data of the entry and
/// the number of payloads in it, at least one.
///
/// # Panics
///
/// If a payload is larger than [`PAYLOAD_BYTES_MAX`]. The caller must refuse it earlier.
pub fn pack_front<'a>(payloads: impl Iterator<Item = &'a Bytes>) -> (Bytes, usize) {
    let mut taken: Vec<&Bytes> = Vec::new();
    let mut size = 1;
    for payload in payloads {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "the caller refuses payloads over the limit");
        let grown = size + LENGTH_BYTES + payload.len();
        if grown > ENTRY_BYTES_MAX || taken.len() == ENTRY_PAYLOADS_MAX {
            break;
        }
        size = grown;
        taken.push(payload);
    }
    let mut data = BytesMut::with_capacity(size);
    data.put_u8(FRAMING_V1);
    for payload in &taken {
        data.put_u32_le(u32::try_from(payload.len()).expect("a payload is within its limit"));
        data.put_slice(payload);
    }
    (data.freeze(), taken.len())
}

/// Returns the payloads of an entry without copying them.
pub fn unpack(data: &Bytes) -> Result<Vec<Bytes>, UnpackError> {
    let Some(&framing) = data.first() else { return Ok(Vec::new()) };
    if framing != FRAMING_V1 {
        return Err(UnpackError::UnknownFraming(framing));
    }
    let mut payloads = Vec::new();
    let mut at = 1;
    while at < data.len() {
        let head: [u8; LENGTH_BYTES] = data
            .get(at..at + LENGTH_BYTES)
            .and_then(|slice| slice.try_into().ok())
            .ok_or(UnpackError::Truncated)?;
        let length = u32::from_le_bytes(head) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(UnpackError::PayloadTooLarge(length));
        }
        at += LENGTH_BYTES;
        if data.len() - at < length {
            return Err(UnpackError::Truncated);
        }
        payloads.push(data.slice(at..at + length));
        at += length;
    }
    Ok(payloads)
}
