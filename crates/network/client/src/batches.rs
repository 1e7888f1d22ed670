//! Sends concurrent calls as one batch of a session. A call of gRPC costs more than most requests.
//!
//! A call that fails in its batch is sent again alone, and so gets the error of its own method.
//! That is safe, because each write has a request id. The wait for a batch can take a call up to
//! 1.5 s past its deadline.

use std::time::{Duration, Instant};

use protobuf::Message;
use raftgrid_proto::v1::{
    AddRequest, AddResponse, GetRequest, GetResponse, SessionAnswer, SessionBatch, SessionCall,
    SessionCall_oneof_call as Call, SubmitTaskRequest, SubmitTaskResponse,
};
use raftgrid_rpc::methods::{KV_ADD, KV_GET, Rpc, SESSION, SUBMIT_TASK};

use crate::batcher::{Batcher, Turn};
use crate::call::{Batchers, Client};
use crate::error::ClientError;
use crate::limits::BATCHED_BYTES_MAX;

/// A method that sessions have, too.
pub(crate) struct Batched<Req: 'static, Resp: 'static> {
    rpc: &'static Rpc<Req, Resp>,
    batcher: fn(&Batchers) -> &Batcher<SessionCall, SessionAnswer>,
    call: fn(Req) -> Call,
    response: fn(SessionAnswer) -> Option<Resp>,
}

pub(crate) static GET: Batched<GetRequest, GetResponse> = Batched {
    rpc: &KV_GET,
    batcher: |all| &all.reads,
    call: Call::get,
    response: |mut answer| answer.has_get().then(|| answer.take_get()),
};

pub(crate) static PUT: Batched<AddRequest, AddResponse> = Batched {
    rpc: &KV_ADD,
    batcher: |all| &all.writes,
    call: Call::put,
    response: |mut answer| answer.has_put().then(|| answer.take_put()),
};

pub(crate) static SUBMIT: Batched<SubmitTaskRequest, SubmitTaskResponse> = Batched {
    rpc: &SUBMIT_TASK,
    batcher: |all| &all.writes,
    call: Call::submit,
    response: |mut answer| answer.has_submit().then(|| answer.take_submit()),
};

impl Client {
    /// Like `call_on`, but the call may be in a batch of another thread, which may go to another
    /// endpoint. The wait for that batch adds at most half of `timeout`.
    pub(crate) fn call_batched<Req: Message + Clone, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        method: &Batched<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ClientError> {
        let alone = |timeout| self.call_on(endpoint, method.rpc, request, timeout);
        if request.compute_size() as usize > BATCHED_BYTES_MAX {
            return alone(timeout);
        }
        let call =
            || SessionCall { call: Some((method.call)(request.clone())), ..SessionCall::default() };
        // The wait doesn't count towards the timeout. Otherwise a slow replica would look like a
        // failed one.
        let (answer, left) = match (method.batcher)(&self.batchers).turn(call, timeout / 2) {
            Turn::Answered(answer) => (Some(answer), timeout),
            Turn::Alone(_permit) => return alone(timeout),
            Turn::Sends(batch) => {
                let started = Instant::now();
                let answer = batch.run(|calls| {
                    let batch = SessionBatch { calls: calls.into(), ..SessionBatch::default() };
                    self.call_on(endpoint, &SESSION, &batch, timeout)
                        .map_or(Vec::new(), |it| it.answers.into_vec())
                });
                (answer, timeout.saturating_sub(started.elapsed()).max(Duration::from_millis(1)))
            }
        };
        answer.and_then(method.response).map_or_else(|| alone(left), Ok)
    }
}
