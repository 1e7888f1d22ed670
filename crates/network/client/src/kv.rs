use raftgrid_proto::limits::PAGE_ROWS_MAX;
use std::time::Duration;

use futures::TryStreamExt;
use futures::executor::block_on;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{KV_COMPARE_AND_SET, KV_DELETE, KV_LIST, KV_WATCH};

use crate::batches::{GET, PUT};
use crate::call::{Client, all_pages, request_id};
use crate::error::ClientError;

impl Client {
    /// Sets a key and returns its revision.
    pub fn kv_put(&self, key: &str, value: &[u8], job_id: &str) -> Result<u64, ClientError> {
        let mut request = AddRequest::new();
        request.set_key(key.to_owned());
        request.set_data(value.to_vec());
        request.set_job_id(job_id.to_owned());
        request.set_request_id(request_id());
        Ok(self
            .call_leader(|at, timeout| self.call_batched(at, &PUT, &request, timeout))?
            .get_revision())
    }

    /// Returns the current value and revision of a key, or `None` if it doesn't exist.
    pub fn kv_get(&self, key: &str) -> Result<Option<(Vec<u8>, u64)>, ClientError> {
        self.get(key, true)
    }

    /// Like `kv_get`, from the state of one replica. It needs no majority, but it may be old.
    pub fn kv_get_local(&self, key: &str) -> Result<Option<(Vec<u8>, u64)>, ClientError> {
        self.get(key, false)
    }

    fn get(&self, key: &str, linearizable: bool) -> Result<Option<(Vec<u8>, u64)>, ClientError> {
        let request = GetRequest { key: key.to_owned(), linearizable, ..Default::default() };
        let mut response =
            self.call_any(|at, timeout| self.call_batched(at, &GET, &request, timeout))?;
        Ok(response.get_found().then(|| (response.take_data(), response.get_revision())))
    }

    /// Sets a key if its current revision is `expected`, which is 0 for a key that doesn't exist.
    pub fn kv_compare_and_set(
        &self,
        key: &str,
        expected: u64,
        value: &[u8],
    ) -> Result<CompareAndSetResponse, ClientError> {
        let mut request = CompareAndSetRequest::new();
        request.set_key(key.to_owned());
        request.set_data(value.to_vec());
        request.set_expected(expected);
        request.set_request_id(request_id());
        self.call_leader(|at, timeout| self.call_on(at, &KV_COMPARE_AND_SET, &request, timeout))
    }

    /// Deletes a key. Returns false if it didn't exist.
    pub fn kv_delete(&self, key: &str) -> Result<bool, ClientError> {
        let request =
            DeleteRequest { key: key.to_owned(), request_id: request_id(), ..Default::default() };
        Ok(self
            .call_leader(|at, timeout| self.call_on(at, &KV_DELETE, &request, timeout))?
            .get_deleted())
    }

    /// Returns all keys with this prefix, without their values.
    pub fn kv_list(&self, prefix: &str) -> Result<Vec<KeyValue>, ClientError> {
        all_pages(
            |token| {
                let mut request = ListRequest::new();
                request.set_prefix(prefix.to_owned());
                request.set_limit(PAGE_ROWS_MAX);
                request.set_page_token(token);
                self.call_any(|at, timeout| self.call_on(at, &KV_LIST, &request, timeout))
            },
            |mut page| (page.take_keys().into_vec(), page.take_next_page_token()),
        )
    }

    /// Passes the value of a key to `sink`, and then each change in order, until `sink`
    /// returns false or `time` has passed. Without `time`, the stream timeout applies. If the
    /// connection breaks, the watch continues on another endpoint.
    pub fn kv_watch(
        &self,
        key: &str,
        time: Option<Duration>,
        sink: &mut dyn FnMut(&WatchResponse) -> bool,
    ) -> Result<(), ClientError> {
        let mut revision = 0;
        let timeout = time.unwrap_or(self.config().stream_timeout);
        self.retry(timeout, |endpoint, left| {
            let mut request =
                WatchRequest { key: key.to_owned(), from_revision: revision, ..Default::default() };
            // The server ends the stream in time, so that this isn't an error.
            request.set_timeout_seconds(i64::try_from(left.as_secs().max(1)).unwrap_or(i64::MAX));
            let option = self.call_option(endpoint, left.saturating_add(Duration::from_secs(5)));
            let mut stream = self
                .stub(endpoint)
                .server_streaming(&KV_WATCH.method, &request, option)
                .map_err(|error| ClientError::from_rpc(endpoint, error))?;
            while let Some(change) = block_on(stream.try_next())
                .map_err(|error| ClientError::from_rpc(endpoint, error))?
            {
                revision = change.get_revision();
                if !sink(&change) {
                    stream.cancel();
                    return Ok(());
                }
            }
            Ok(())
        })
    }
}
