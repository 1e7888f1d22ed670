//! Reads requests, so that a caller can't hold a slot of the port.
//!
//! For a method with a single request, grpcio waits for that request before it shows the call, and
//! holds one of the port's 1,024 slots until then. So servers register all methods with a stream of
//! requests, which looks the same on the wire. They identify the caller first, and then read.

use futures::{FutureExt, TryStreamExt};
use grpcio::{ClientStreamingSink, RequestStream, RpcStatus, RpcStatusCode};

/// Entries of all lists in a request. One takes two bytes on the wire, and hundreds in memory.
pub const LIST_ENTRIES_MAX: usize = 65_536;

pub fn status(code: RpcStatusCode, message: impl Into<String>) -> RpcStatus {
    RpcStatus::with_message(code, message.into())
}

/// Returns the first request of a call.
pub async fn read_single<T>(stream: &mut RequestStream<T>) -> Result<T, RpcStatus> {
    let request = stream.try_next().await.map_err(unreadable)?;
    request.ok_or_else(|| status(RpcStatusCode::INTERNAL, "the call has no request"))
}

/// The status for a stream that broke while `what` was being received.
pub fn receive_error(what: &str, error: &grpcio::Error) -> RpcStatus {
    status(RpcStatusCode::CANCELLED, format!("failed to receive {what}: {error}"))
}

/// Returns the status for an error of a stream of requests.
pub fn unreadable(error: grpcio::Error) -> RpcStatus {
    match error {
        grpcio::Error::Codec(error) if error.is::<TooManyEntries>() => {
            status(RpcStatusCode::INVALID_ARGUMENT, error.to_string())
        }
        grpcio::Error::Codec(error) => {
            let why = format!(
                "failed to decode the request: {error}; if the client compresses it, turn that off"
            );
            status(RpcStatusCode::INTERNAL, why)
        }
        error => status(RpcStatusCode::CANCELLED, error.to_string()),
    }
}

/// Serves a call with one request and one response. Reads nothing if `caller` is a refusal. Fails
/// only if the caller has ended the call.
pub async fn answer_single<Caller, Req, Resp, F: Future<Output = Result<Resp, RpcStatus>>>(
    caller: Result<Caller, RpcStatus>,
    (mut stream, sink): (RequestStream<Req>, ClientStreamingSink<Resp>),
    serve: impl FnOnce(Caller, Req) -> F,
) -> grpcio::Result<()> {
    let answer = async {
        let caller = caller?;
        let request = read_single(&mut stream).await?;
        let answer = serve(caller, request).await;
        // Takes the end of the stream. Otherwise grpcio cancels the call after its answer, which
        // takes time.
        let _ = stream.try_next().now_or_never();
        answer
    };
    match answer.await {
        Ok(response) => sink.success(response).await,
        Err(status) => sink.fail(status).await,
    }
}

/// The error of a parser that counts the entries of lists.
#[derive(Debug, thiserror::Error)]
#[error(
    "the lists of the request have more than {LIST_ENTRIES_MAX} entries; send them in several \
     requests"
)]
pub struct TooManyEntries;
