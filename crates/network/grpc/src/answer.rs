//! Unary calls that never panic.
//!
//! grpcio's `unary_call` panics if a call succeeds without a message (tikv/grpc-rs#670). That can
//! happen when a replica dies while it responds, and would take the calling replica down too. This
//! module makes the same call as a server-streaming call, where a missing message is an error.
//! There is no difference on the wire.

use std::future::Future;

use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, Error, Method, Result, RpcStatus, RpcStatusCode};

/// Makes a call and returns a future with its response. Dropping the future cancels the call. The
/// error UNAVAILABLE can mean that the call ended without a response; the request may have been
/// executed.
///
/// Only the future reads the response. If it isn't polled before the deadline, the call fails.
pub fn ask<Req, Resp>(
    client: &Client,
    method: &Method<Req, Resp>,
    request: &Req,
    option: CallOption,
) -> Result<impl Future<Output = Result<Resp>> + Send + use<Req, Resp>>
where
    Resp: Send + 'static,
{
    let mut answers = client.server_streaming(method, request, option)?;
    let client = client.clone();
    Ok(async move {
        // Dropping the last client would end a call that waits for its connection.
        let _client = client;
        let Some(answer) = answers.try_next().await? else {
            let why = "the call ended without a response".to_owned();
            return Err(Error::RpcFailure(RpcStatus::with_message(
                RpcStatusCode::UNAVAILABLE,
                why,
            )));
        };
        // The status follows the message. Dropping the call before it arrives would cancel it.
        while answers.try_next().await?.is_some() {}
        Ok(answer)
    })
}

/// Like `ask`, but blocks until the response arrives.
pub fn ask_now<Req, Resp>(
    client: &Client,
    method: &Method<Req, Resp>,
    request: &Req,
    option: CallOption,
) -> Result<Resp>
where
    Resp: Send + 'static,
{
    block_on(Box::pin(ask(client, method, request, option)?))
}
