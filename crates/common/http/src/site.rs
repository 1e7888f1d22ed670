//! The routes of the HTTP port and the source of their content.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use hyper::{Method, Response, StatusCode};
use raftgrid_base::Unhealthy;

/// Content type of the text format of OpenMetrics.
const EXPOSITION: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; charset=utf-8";

/// Content of the HTTP port. The methods may block briefly.
pub trait Site: Send + Sync + 'static {
    /// Returns all metrics in the text format of OpenMetrics, sampled now. The port adds `# EOF`.
    fn metrics(&self) -> String;
    /// Fails if the process should be restarted. Called on the event loop, so
    /// it must not block.
    fn healthy(&self) -> Result<(), Unhealthy>;
    /// Fails if the process can't take work now.
    fn ready(&self) -> Result<(), Unhealthy>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Metrics,
    Health,
    Ready,
    Unknown,
}

impl Route {
    pub(crate) fn from_path(path: &str) -> Self {
        match path {
            "/metrics" => Self::Metrics,
            "/healthz" => Self::Health,
            "/readyz" => Self::Ready,
            _ => Self::Unknown,
        }
    }

    /// The route's name in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Metrics => "metrics",
            Self::Health => "healthz",
            Self::Ready => "readyz",
            Self::Unknown => "unknown",
        }
    }
}

/// Returns the response. Blocks as long as `site` does.
pub(crate) fn answer(site: &dyn Site, method: &Method, route: Route) -> Response<Full<Bytes>> {
    if route == Route::Unknown {
        return text(
            StatusCode::NOT_FOUND,
            PLAIN,
            "not found; available: /metrics, /healthz, /readyz\n".to_owned(),
        );
    }
    if method != Method::GET && method != Method::HEAD {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "GET only\n".to_owned());
        refused.headers_mut().insert(ALLOW, hyper::header::HeaderValue::from_static("GET, HEAD"));
        return refused;
    }
    match route {
        Route::Metrics => text(StatusCode::OK, EXPOSITION, site.metrics() + "# EOF\n"),
        Route::Health => verdict(site.healthy()),
        Route::Ready => verdict(site.ready()),
        Route::Unknown => unreachable!("answered above"),
    }
}

fn verdict(outcome: Result<(), Unhealthy>) -> Response<Full<Bytes>> {
    match outcome {
        Ok(()) => text(StatusCode::OK, PLAIN, "ok\n".to_owned()),
        Err(why) => text(StatusCode::SERVICE_UNAVAILABLE, PLAIN, format!("{why}\n")),
    }
}

fn text(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    Response::builder()
        .status(status)
        .header(CONTENT_TYPE, kind)
        .header(CACHE_CONTROL, "no-store")
        .body(Full::new(Bytes::from(body)))
        .expect("constant headers are well-formed")
}
