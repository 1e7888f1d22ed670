//! Stores the messages of a gang in replicated keys. The cluster deletes them with the job, and
//! refuses the writes of an old attempt.
//!
//! A large message is in the keys `NAME.0`, `NAME.1` and so on. Then `NAME` has their digest.

use std::sync::Arc;

use raftgrid_base::hex;
use raftgrid_os::digest::Hasher;
use raftgrid_proto::v1::AddRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::executor::LeaseId;
use crate::limits::MESSAGE_PART_BYTES;

/// The value of a message's own key, behind the epoch of its attempt.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Head<T> {
    Whole(T),
    Parts { count: usize, sha256: String },
}

pub(super) struct Keys {
    pub(super) control_plane: Arc<dyn ControlPlane>,
    pub(super) lease: LeaseId,
    pub(super) job_id: String,
    pub(super) prefix: String,
}

impl Keys {
    /// Returns the size of the message.
    pub(super) fn put(
        &self,
        name: &str,
        message: &impl Serialize,
    ) -> Result<usize, ControlPlaneError> {
        let values = encode(self.lease.epoch, name, message);
        let bytes = values.iter().map(|(_, data)| data.len()).sum();
        for (name, data) in values {
            self.control_plane.put_key(AddRequest {
                key: format!("{}{name}", self.prefix),
                data,
                task_id: self.lease.task_id.clone(),
                lease_epoch: self.lease.epoch,
                job_id: self.job_id.clone(),
                ..AddRequest::default()
            })?;
        }
        Ok(bytes)
    }

    /// Returns `None` if the key has no message of this attempt, or its writer is replacing it.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, ControlPlaneError> {
        let get = |name: &str| self.control_plane.get_key(&format!("{}{name}", self.prefix));
        decode(self.lease.epoch, name, get)
    }

    /// Returns the names of all keys with their revisions, the oldest first.
    pub(super) fn list(&self) -> Result<Vec<(String, u64)>, ControlPlaneError> {
        let mut keys = self.control_plane.list_keys(&self.prefix)?;
        keys.sort_by_key(|key| key.revision);
        let name = |key: &str| Some(key.strip_prefix(&self.prefix)?.to_owned());
        Ok(keys.iter().filter_map(|key| Some((name(&key.key)?, key.revision))).collect())
    }
}

/// Returns the keys and their values, in the order in which to write them.
fn encode(epoch: u64, name: &str, message: &impl Serialize) -> Vec<(String, Vec<u8>)> {
    let data = serde_json::to_vec(&(epoch, Head::Whole(message))).expect("it is plain data");
    if data.len() <= MESSAGE_PART_BYTES {
        return vec![(name.to_owned(), data)];
    }
    let parts = data.chunks(MESSAGE_PART_BYTES).enumerate();
    let head = Head::<()>::Parts { count: parts.len(), sha256: sha256(&data) };
    let head = serde_json::to_vec(&(epoch, head)).expect("it is plain data");
    let parts = parts.map(|(number, part)| (format!("{name}.{number}"), part.to_vec()));
    parts.chain([(name.to_owned(), head)]).collect()
}

fn decode<T: DeserializeOwned, E>(
    epoch: u64,
    name: &str,
    get: impl Fn(&str) -> Result<Option<Vec<u8>>, E>,
) -> Result<Option<T>, E> {
    let parse = |data: Vec<u8>| {
        let (own, head) = serde_json::from_slice::<(u64, Head<T>)>(&data).ok()?;
        (own == epoch).then_some(head)
    };
    let mut head = get(name)?.and_then(parse);
    if let Some(Head::Parts { count, sha256: expected }) = head {
        let mut data = Vec::new();
        for number in 0..count {
            let Some(mut part) = get(&format!("{name}.{number}"))? else { return Ok(None) };
            data.append(&mut part);
        }
        head = Some(data).filter(|data| sha256(data) == expected).and_then(parse);
    }
    Ok(if let Some(Head::Whole(message)) = head { Some(message) } else { None })
}

/// Returns the SHA-256 in hexadecimal digits.
pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(&Hasher::sha256().digest_with(bytes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use super::*;

    fn read(keys: &BTreeMap<String, Vec<u8>>, epoch: u64) -> Option<String> {
        let Ok(message) = decode(epoch, "1", |name| Ok::<_, Infallible>(keys.get(name).cloned()));
        message
    }

    #[test]
    fn a_large_message_is_read_only_whole_and_only_in_its_attempt() {
        let [first, second] = ["a", "b"].map(|letter| letter.repeat(3 * MESSAGE_PART_BYTES));
        let mut keys = BTreeMap::from_iter(encode(7, "1", &first));
        assert!(keys.values().all(|value| value.len() <= MESSAGE_PART_BYTES));
        assert!(read(&keys, 7) == Some(first) && read(&keys, 8).is_none());
        let mut values = encode(7, "1", &second).into_iter();
        keys.extend(values.next());
        assert!(read(&keys, 7).is_none());
        keys.extend(values);
        assert!(read(&keys, 7) == Some(second));
    }
}
