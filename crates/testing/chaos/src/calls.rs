//! Calls that the load's clients make.
//!
//! A write is retried at one replica after another with the same request id. If it gets no definite
//! answer in time, its outcome is unknown, whatever the last error was.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::RwLock;
use raftgrid_client::{Client, ClientConfig, ClientError};
use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{GET_TASK, LIST_TASKS, Rpc};

use crate::limits::{ATTEMPT_TIMEOUT, CHECK_PAUSE, READ_TIMEOUT, WAIT_TIMEOUT, WRITE_TIMEOUT};
use crate::random::Rng;

/// The outcome of a write.
pub enum WriteOutcome<T> {
    Done(T),
    /// The cluster refused it. It will never take effect.
    Refused(ClientError),
    /// It may have taken effect, or may still do so.
    Unknown,
}

/// The addresses of the replicas. Membership changes update them. Clones share the same list, which
/// is never empty.
#[derive(Clone)]
pub struct Endpoints(Arc<RwLock<Vec<String>>>);

impl Endpoints {
    pub fn new(endpoints: Vec<String>) -> Self {
        Self(Arc::new(RwLock::new(endpoints)))
    }

    /// Returns the current addresses.
    pub fn now(&self) -> Vec<String> {
        self.0.read().clone()
    }

    /// Replaces the addresses.
    pub fn set(&self, endpoints: Vec<String>) {
        *self.0.write() = endpoints;
    }
}

/// A client with its own connections.
pub struct Caller {
    client: Client,
    endpoints: Endpoints,
    preferred: usize,
    /// Timeout of one attempt of a write.
    pub attempt_timeout: Duration,
    /// Chooses the replica of the next call, and the pauses.
    pub rng: Rng,
}

impl Caller {
    pub fn new(endpoints: Endpoints, rng: Rng) -> Result<Self> {
        let client =
            Client::new(ClientConfig::new(endpoints.now())).context("failed to make a client")?;
        Ok(Self { client, endpoints, preferred: 0, attempt_timeout: ATTEMPT_TIMEOUT, rng })
    }

    /// Sends a write, with retries, until it gets a definite answer or `WRITE_TIMEOUT` has passed.
    /// The request must have a request id or be idempotent.
    pub fn write<Req, Resp>(&mut self, rpc: &Rpc<Req, Resp>, request: &Req) -> WriteOutcome<Resp>
    where
        Req: protobuf::Message,
        Resp: protobuf::Message + Unpin,
    {
        let start = Instant::now();
        // Sometimes start with another replica. A follower must forward the call, and a deposed
        // leader must not answer it.
        if self.rng.one_in(4) {
            self.preferred = self.rng.below(self.endpoints.now().len() as u64) as usize;
        }
        while start.elapsed() < WRITE_TIMEOUT {
            let endpoints = self.endpoints.now();
            let endpoint = &endpoints[self.preferred % endpoints.len()];
            match self.client.call_on(endpoint, rpc, request, self.attempt_timeout) {
                Ok(response) => return WriteOutcome::Done(response),
                Err(error) => match error {
                    ClientError::OutcomeUnknown(_) => return WriteOutcome::Unknown,
                    ClientError::AlreadyExists(_)
                    | ClientError::NotFound(_)
                    | ClientError::StaleLease(_)
                    | ClientError::Precondition(_)
                    | ClientError::Invalid(_) => return WriteOutcome::Refused(error),
                    // All other errors leave the outcome open.
                    _ => {
                        self.preferred = (self.preferred + 1) % endpoints.len();
                        std::thread::sleep(Duration::from_millis(self.rng.between(2, 30)));
                    }
                },
            }
        }
        WriteOutcome::Unknown
    }

    /// Sends a call once, to a random replica.
    pub fn once<Req, Resp>(
        &mut self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ClientError>
    where
        Req: protobuf::Message,
        Resp: protobuf::Message + Unpin,
    {
        let endpoint = self.rng.pick(&self.endpoints.now()).clone();
        self.client.call_on(&endpoint, rpc, request, timeout)
    }

    /// Reads a task from a random replica, linearizably. Returns `None` if there is no answer.
    pub fn read(&mut self, task_id: &str) -> Option<GetTaskResponse> {
        let request = GetTaskRequest { task_id: task_id.to_owned(), ..Default::default() };
        self.once(&GET_TASK, &request, READ_TIMEOUT).ok()
    }

    /// Returns all tasks that a replica lists. No tasks may be created or deleted during the call.
    pub fn all_tasks(&self, endpoint: &str) -> Result<Vec<Task>> {
        let mut all = Vec::new();
        let mut request = ListTasksRequest { limit: PAGE_ROWS_MAX, ..Default::default() };
        loop {
            // A busy machine can cause an election at any time, and reads fail during it.
            let started = Instant::now();
            let mut page = loop {
                match self.client.call_on(endpoint, &LIST_TASKS, &request, Duration::from_secs(10))
                {
                    Err(_) if started.elapsed() < WAIT_TIMEOUT => std::thread::sleep(CHECK_PAUSE),
                    answer => {
                        break answer
                            .with_context(|| format!("failed to list the tasks at {endpoint}"))?;
                    }
                }
            };
            all.extend(page.take_tasks().into_vec());
            let next = page.take_next_page_token();
            if next.is_empty() {
                return Ok(all);
            }
            request.set_page_token(next);
        }
    }
}

/// Returns the payload of a task with this tag.
pub fn data_with_tag(tag: u64) -> Vec<u8> {
    format!(r#"{{"argv":["true"],"tag":{tag}}}"#).into_bytes()
}

/// Returns the tag in a task's payload.
pub fn tag_in(data: &[u8]) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(data).ok()?.get("tag")?.as_u64()
}

/// Returns a specification that no node satisfies, so that the task stays pending.
pub fn unplaceable_spec() -> TaskSpec {
    let constraint =
        Constraint { key: "chaos".to_owned(), value: "nowhere".to_owned(), ..Default::default() };
    let mut spec = TaskSpec::new();
    spec.mut_constraints().push(constraint);
    spec
}
