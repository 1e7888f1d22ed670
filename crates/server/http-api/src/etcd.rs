//! The JSON API of etcd, in the form that its grpc-gateway gives it. docs/reference/etcd-api.md
//! says what differs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::{Response, StatusCode};
use prost_reflect::MessageDescriptor;
use raftgrid_http::{Body, Connection, Unhealthy};
use raftgrid_proto::ETCD_API_VERSION;
use raftgrid_rpc::grpcio::ClientDuplexReceiver;
use serde_json::{Value, json};

use crate::body::{JSON, response, whole};
use crate::error::{Answer, ApiError};
use crate::json;
use crate::limits::MESSAGE_TIMEOUT;

/// What only the replica knows.
pub trait EtcdSite: Send + Sync {
    /// Fails if the replica can't serve calls now. May block briefly.
    fn ready(&self) -> Result<(), Unhealthy>;
    /// Returns the URLs of the known HTTP ports, by replica id.
    fn http_urls(&self) -> BTreeMap<u64, String>;
}

pub(crate) fn version() -> Response<Body> {
    let version = json!({
        "etcdserver": ETCD_API_VERSION,
        "etcdcluster": ETCD_API_VERSION,
        "storage": ETCD_API_VERSION,
    });
    whole(JSON, version.to_string())
}

pub(crate) async fn health(site: Arc<dyn EtcdSite>) -> Response<Body> {
    let ready = tokio::task::spawn_blocking(move || site.ready()).await;
    let ready =
        ready.map_err(|error| error.to_string()).and_then(|ready| ready.map_err(|why| why.0));
    let status = if ready.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let health =
        json!({"health": ready.is_ok().to_string(), "reason": ready.err().unwrap_or_default()});
    let mut response = whole(JSON, health.to_string());
    *response.status_mut() = status;
    response
}

/// Replaces the client ports in a list of members by the HTTP ports. Clients send their next calls
/// there.
pub(crate) fn with_http_urls(response: String, site: &dyn EtcdSite) -> String {
    let Ok(mut response) = serde_json::from_str::<Value>(&response) else { return response };
    let urls = site.http_urls();
    for member in response.get_mut("members").and_then(Value::as_array_mut).into_iter().flatten() {
        let url = member["ID"].as_str().and_then(|id| urls.get(&id.parse::<u64>().ok()?));
        member["clientURLs"] = json!(Vec::from_iter(url));
    }
    response.to_string()
}

/// A stream of responses, each as one line in one chunk. Dropping it cancels the call.
pub(crate) struct Lines {
    pub(crate) messages: ClientDuplexReceiver<Vec<u8>>,
    pub(crate) descriptor: MessageDescriptor,
    pub(crate) connection: Arc<Connection>,
}

impl Lines {
    /// Waits for the first line, so that a refused call gets its HTTP status.
    pub(crate) async fn into_response(mut self) -> Response<Body> {
        let first = self.next().await;
        let status = first.as_ref().err().map_or(StatusCode::OK, ApiError::http_status);
        // The state is the next line, if it was read already, and the stream, unless it has failed.
        let lines = stream::unfold(Some((Some(first), self)), |state| async move {
            let (read, mut lines) = state?;
            let line = match read {
                Some(line) => line,
                None => lines.next().await,
            };
            Some(match line {
                Ok(message) => (format!("{{\"result\":{}}}\n", message?), Some((None, lines))),
                Err(error) => (format!("{{\"error\":{}}}\n", error.to_etcd_json()), None),
            })
        });
        let frames = lines.map(|line| Ok::<_, Infallible>(Frame::data(Bytes::from(line))));
        let mut response = response(JSON, Body::new(StreamBody::new(frames)));
        *response.status_mut() = status;
        response
    }

    /// An idle stream sends nothing, because clients take each chunk for a message.
    async fn next(&mut self) -> Answer<Option<String>> {
        let message = loop {
            self.connection.allow(2 * MESSAGE_TIMEOUT);
            if let Ok(message) = tokio::time::timeout(MESSAGE_TIMEOUT, self.messages.next()).await {
                break message.transpose()?;
            }
        };
        let Some(message) = message else { return Ok(None) };
        json::to_etcd(self.descriptor.clone(), message).await.map(Some)
    }
}
