//! Requests with random keys and values, so that neither their order nor compression helps a side.

use raftgrid_base::SplitMix64;
use raftgrid_proto::etcd::{PutRequest, TxnRequest};
use raftgrid_proto::v1::{AddRequest, SessionBatch, SubmitTaskRequest};

/// Puts in a transaction, or in a message of a session.
pub(crate) const BATCH: u64 = 128;

pub(crate) struct Requests {
    random: SplitMix64,
    /// Size of a value.
    bytes: usize,
}

/// Returns the key with this number. The keys of consecutive numbers are far apart.
pub(crate) fn key(number: u64) -> String {
    format!("{:016x}", SplitMix64::new(number).next_u64())
}

impl Requests {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { random: SplitMix64::new(uuid::Uuid::new_v4().as_u64_pair().1), bytes }
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.random.next_u64()
    }

    pub(crate) fn value(&mut self) -> Vec<u8> {
        self.random.bytes(self.bytes)
    }

    /// A JSON string of random letters.
    fn task_data(&mut self) -> Vec<u8> {
        let letters: Vec<u8> = self.value().iter().skip(2).map(|byte| b'a' + byte % 26).collect();
        [b"\"", &letters[..], b"\""].concat()
    }

    pub(crate) fn submit(&mut self) -> SubmitTaskRequest {
        let task_data = self.task_data();
        let request_id = raftgrid_client::request_id();
        SubmitTaskRequest {
            task_type: "bench".to_owned(),
            task_data,
            request_id,
            ..SubmitTaskRequest::default()
        }
    }

    pub(crate) fn put(&mut self, number: u64) -> PutRequest {
        PutRequest { key: key(number).into_bytes(), value: self.value(), ..PutRequest::default() }
    }

    pub(crate) fn put_new(&mut self) -> PutRequest {
        let number = self.number();
        self.put(number)
    }

    /// Puts `count` keys with the numbers from `first` on.
    pub(crate) fn txn(&mut self, first: u64, count: u64) -> TxnRequest {
        let mut txn = TxnRequest::new();
        for at in 0..count {
            txn.success.push_default().set_request_put(self.put(first.wrapping_add(at)));
        }
        txn
    }

    pub(crate) fn txn_new(&mut self) -> TxnRequest {
        let first = self.number();
        self.txn(first, BATCH)
    }

    pub(crate) fn batch(&mut self) -> SessionBatch {
        let mut batch = SessionBatch::new();
        for _ in 0..BATCH {
            let put =
                AddRequest { key: key(self.number()), data: self.value(), ..AddRequest::default() };
            batch.calls.push_default().set_put(put);
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_and_keys_get_as_many_random_bytes() {
        let mut requests = Requests::new(250);
        assert_eq!((requests.submit().task_data.len(), requests.put_new().value.len()), (250, 250));
        let one = requests.put_new();
        let other = requests.put_new();
        assert!(one.key != other.key && one.value != other.value);
    }
}
