//! Errors as JSON, with an HTTP status.

use hyper::header::{HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use raftgrid_http::Body;
use raftgrid_proto::v1::FailureReason;
use raftgrid_rpc::grpcio::{self, RpcStatus, RpcStatusCode};
use raftgrid_rpc::status::{name, rate_limited, reason, retry_after_ms, status};
use serde_json::json;

use crate::body::{JSON, whole};

const UNKNOWN: (&str, u16) = ("UNKNOWN", 500);

/// The name and HTTP status of each gRPC code, as in google/rpc/code.proto.
const CODES: [(&str, u16); 17] = [
    ("OK", 200),
    ("CANCELLED", 499),
    UNKNOWN,
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 500),
    ("UNAUTHENTICATED", 401),
];

pub(crate) type Answer<T> = Result<T, ApiError>;

#[derive(Debug)]
pub(crate) struct ApiError {
    grpc: RpcStatus,
    http: StatusCode,
}

impl ApiError {
    pub(crate) fn new(code: RpcStatusCode, message: impl Into<String>) -> Self {
        status(code, message).into()
    }

    /// Returns INVALID_ARGUMENT with this HTTP status.
    pub(crate) fn invalid(http: StatusCode, message: impl Into<String>) -> Self {
        Self { grpc: status(RpcStatusCode::INVALID_ARGUMENT, message), http }
    }

    pub(crate) fn too_many(what: &str) -> Self {
        rate_limited(&format!("the HTTP port has too many {what}"), 1_000).into()
    }

    pub(crate) fn to_json(&self) -> String {
        let reason = match reason(&self.grpc) {
            FailureReason::REASON_UNSPECIFIED => "",
            known => name(known),
        };
        let (code, _) = look_up(self.grpc.code());
        json!({"code": code, "message": self.grpc.message(), "reason": reason}).to_string()
    }

    /// Clients of etcd before 3.6 read `error`, and later ones `message`.
    pub(crate) fn to_etcd_json(&self) -> String {
        let code = i32::from(self.grpc.code());
        let message = self.grpc.message();
        json!({"code": code, "message": message, "error": message}).to_string()
    }

    pub(crate) fn http_status(&self) -> StatusCode {
        self.http
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        self.response_with(self.to_json())
    }

    pub(crate) fn into_etcd_response(self) -> Response<Body> {
        self.response_with(self.to_etcd_json())
    }

    fn response_with(&self, json: String) -> Response<Body> {
        let mut response = whole(JSON, json + "\n");
        *response.status_mut() = self.http;
        if let Some(wait_ms) = retry_after_ms(&self.grpc) {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(wait_ms.div_ceil(1_000)));
        }
        if self.http == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

fn look_up(code: RpcStatusCode) -> (&'static str, u16) {
    usize::try_from(i32::from(code)).ok().and_then(|at| CODES.get(at).copied()).unwrap_or(UNKNOWN)
}

impl From<RpcStatus> for ApiError {
    fn from(grpc: RpcStatus) -> Self {
        let (_, http) = look_up(grpc.code());
        Self { grpc, http: StatusCode::from_u16(http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR) }
    }
}

impl From<grpcio::Error> for ApiError {
    fn from(error: grpcio::Error) -> Self {
        match error {
            grpcio::Error::RpcFailure(status) => status.into(),
            other => Self::new(
                RpcStatusCode::INTERNAL,
                format!("failed to call the client port: {other}"),
            ),
        }
    }
}
