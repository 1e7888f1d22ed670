//! Bodies of responses.

use bytes::Bytes;
use http_body_util::Full;
use hyper::Response;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use raftgrid_http::Body;

pub(crate) const JSON: &str = "application/json";
pub(crate) const JSON_LINES: &str = "application/x-ndjson";
pub(crate) const EVENTS: &str = "text/event-stream";

pub(crate) fn response(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn whole(content_type: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    response(content_type, Body::new(Full::<Bytes>::new(content.into())))
}
