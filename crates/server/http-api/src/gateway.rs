//! Routes the requests of the HTTP port.

use std::io;
use std::sync::Arc;

use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method as Verb, Request, Response, StatusCode};
use raftgrid_http::{Application, Body, Connection, Io, Pending};
use raftgrid_rpc::grpcio::{CallOption, Environment, MethodType, RpcStatusCode};
use raftgrid_rpc::rule::{Need, role_name};
use raftgrid_rpc::tls::{Fingerprint, Tls};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_rustls::TlsAcceptor;

use crate::body::{JSON, JSON_LINES, whole};
use crate::caller::{WithoutToken, credentials};
use crate::dashboard;
use crate::error::{Answer, ApiError};
use crate::etcd::{self, EtcdSite, Lines};
use crate::events::Events;
use crate::limits::{CALL_TIMEOUT, LARGE_REQUESTS_MAX, MESSAGE_TIMEOUT, SMALL_BYTES_MAX};
use crate::methods::{ETCD_METHODS, METHODS, Method};
use crate::request_body::Reader;
use crate::tls::{PerCertificate, acceptor};
use crate::upstream::Upstream;
use crate::{json, openapi};

const OPENAPI_PATH: &str = "/v1/openapi.json";
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; img-src 'self' data:; base-uri 'none'; \
    form-action 'self'; frame-ancestors 'none'";

pub struct GatewayConfig {
    pub env: Arc<Environment>,
    /// host:port of the client port of this process.
    pub client_addr: String,
    /// The certificate of the client port, if it has TLS.
    pub client_tls: Option<Arc<Tls>>,
    /// The certificate of the HTTP port. With it, every call and `/metrics` need a token.
    pub https: Option<Arc<Tls>>,
    pub without_token: WithoutToken,
    pub site: Arc<dyn EtcdSite>,
}

pub struct Gateway {
    upstream: Upstream,
    https: Option<PerCertificate<io::Result<TlsAcceptor>>>,
    without_token: WithoutToken,
    site: Arc<dyn EtcdSite>,
    large_requests: Semaphore,
}

impl Gateway {
    pub fn new(config: GatewayConfig) -> Self {
        Self {
            upstream: Upstream::new(config.env, config.client_addr, config.client_tls),
            without_token: if config.https.is_some() {
                WithoutToken::Refused
            } else {
                config.without_token
            },
            https: config.https.map(|tls| PerCertificate::new(tls, acceptor)),
            site: config.site,
            large_requests: Semaphore::new(LARGE_REQUESTS_MAX),
        }
    }

    async fn secure(
        &self,
        stream: TcpStream,
        connection: Arc<Connection>,
    ) -> io::Result<Box<dyn Io>> {
        let Some(https) = &self.https else { return Ok(Box::new(stream)) };
        let handshake = match &*https.get() {
            Ok(acceptor) => acceptor.accept(stream),
            Err(error) => return Err(error.kind().into()),
        };
        let stream = handshake.await?;
        if let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() {
            connection.certificate.get_or_init(|| Fingerprint::of_der(certificate).0);
        }
        Ok(Box::new(stream))
    }

    async fn check_metrics(
        &self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Answer<()> {
        if self.https.is_none() {
            return Ok(());
        }
        let caller = credentials(self.without_token, request.headers(), &connection)?;
        let role = self.upstream.role(caller).await?;
        if Need::Operate.is_met_by(role) {
            return Ok(());
        }
        let why = format!(
            "/metrics needs the role operator, and the caller has the role {}",
            role_name(role)
        );
        Err(ApiError::new(RpcStatusCode::PERMISSION_DENIED, why))
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Answer<Response<Body>> {
        let path = request.uri().path().to_owned();
        if let Some(path) = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/")) {
            return Ok(self
                .call_etcd(path, request, connection)
                .await
                .unwrap_or_else(ApiError::into_etcd_response));
        }
        let method = METHODS.get(&path);
        let is_post = request.method() == Verb::POST;
        let is_get = matches!(*request.method(), Verb::GET | Verb::HEAD);
        match method {
            Some(method) if is_post => self.call(method, request, connection).await,
            Some(_) => Ok(wrong_verb("POST")),
            None if is_get && path == "/version" => Ok(etcd::version()),
            None if is_get && path == "/health" => Ok(etcd::health(self.site.clone()).await),
            None => {
                self.file(&path).map(|file| if is_get { file } else { wrong_verb("GET, HEAD") })
            }
        }
    }

    fn file(&self, path: &str) -> Answer<Response<Body>> {
        if path == OPENAPI_PATH {
            return Ok(whole(JSON, openapi::description()));
        }
        let Some(file) = dashboard::FILES.iter().find(|file| file.path == path) else {
            let why = format!("{path} does not exist; {OPENAPI_PATH} lists the methods");
            return Err(ApiError::new(RpcStatusCode::NOT_FOUND, why));
        };
        Ok(whole(file.content_type, file.content))
    }

    async fn call(
        &self,
        method: &Method,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Answer<Response<Body>> {
        check_content_type(request.headers())?;
        let caller = credentials(self.without_token, request.headers(), &connection)?;
        let is_upload = matches!(method.ty, MethodType::ClientStreaming);
        let _place =
            self.admit_body(is_upload || !is_small(&request), caller.clone(), &connection).await?;
        let mut body = Reader::new(request.into_body());
        let response = if is_upload {
            self.upstream.upload(method, caller, body, &connection).await?
        } else {
            let text = body.all().await?;
            let message = json::to_protobuf(method.descriptor.input(), text).await?;
            // The client port refuses an unauthenticated client at once, which ends the connection.
            let is_kept = connection.keep();
            if matches!(method.ty, MethodType::ServerStreaming) {
                if !is_kept {
                    return Err(ApiError::too_many("streams"));
                }
                let messages = self.upstream.stream(method, caller, message)?;
                return Events { messages, descriptor: method.descriptor.output(), connection }
                    .into_response()
                    .await;
            }
            connection.allow(CALL_TIMEOUT + MESSAGE_TIMEOUT);
            self.upstream.unary(method, caller, message).await?
        };
        let text = json::from_protobuf(method.descriptor.output(), response).await?;
        Ok(whole(JSON, text + "\n"))
    }

    /// Like etcd, this takes any type of content. A page of another site gains nothing by that: it
    /// has no token, and `credentials` refuses it without one.
    async fn call_etcd(
        &self,
        path: &str,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Answer<Response<Body>> {
        let method = ETCD_METHODS.get(path).ok_or_else(|| {
            let why =
                format!("/v3/{path} is not served; docs/reference/etcd-api.md lists the methods");
            ApiError::new(RpcStatusCode::NOT_FOUND, why)
        })?;
        if request.method() != Verb::POST {
            return Ok(wrong_verb("POST"));
        }
        let caller = credentials(self.without_token, request.headers(), &connection)?;
        let _place = self.admit_body(!is_small(&request), caller.clone(), &connection).await?;
        let text = Reader::new(request.into_body()).all().await?;
        let mut requests = json::from_etcd(method.descriptor.input(), text).await?;
        let is_kept = connection.keep();
        if !matches!(method.ty, MethodType::Unary) {
            if !is_kept {
                return Err(ApiError::too_many("streams"));
            }
            let messages = self.upstream.converse(method, caller, requests)?;
            return Ok(Lines { messages, descriptor: method.descriptor.output(), connection }
                .into_response()
                .await);
        }
        connection.allow(CALL_TIMEOUT + MESSAGE_TIMEOUT);
        let response = self.upstream.unary(method, caller, requests.swap_remove(0)).await?;
        let text = json::to_etcd(method.descriptor.output(), response).await?;
        Ok(whole(
            JSON,
            if path.starts_with("cluster/") {
                etcd::with_http_urls(text, &*self.site)
            } else {
                text
            },
        ))
    }

    /// Admits a long body only for a known caller. An unauthenticated client gets neither memory
    /// nor time.
    async fn admit_body(
        &self,
        is_long: bool,
        caller: CallOption,
        connection: &Connection,
    ) -> Answer<Option<SemaphorePermit<'_>>> {
        if !is_long {
            return Ok(None);
        }
        self.upstream.role(caller).await?;
        connection.keep();
        connection.allow(MESSAGE_TIMEOUT);
        self.large_requests
            .try_acquire()
            .map(Some)
            .map_err(|_| ApiError::too_many("uploads and large requests"))
    }
}

impl Application for Gateway {
    fn handshake(
        &self,
        stream: TcpStream,
        connection: Arc<Connection>,
    ) -> Pending<'_, io::Result<Box<dyn Io>>> {
        Box::pin(self.secure(stream, connection))
    }

    fn refuse_metrics(
        &self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Pending<'_, Option<Response<Body>>> {
        Box::pin(async move {
            self.check_metrics(request, connection).await.err().map(ApiError::into_response)
        })
    }

    fn respond(
        &self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Pending<'_, Response<Body>> {
        Box::pin(async move {
            protected(self.route(request, connection).await.unwrap_or_else(ApiError::into_response))
        })
    }
}

fn is_small(request: &Request<Incoming>) -> bool {
    request.body().size_hint().upper().is_some_and(|bytes| bytes <= SMALL_BYTES_MAX as u64)
}

/// A page of another site can't send these types without a permission, which this port never gives.
fn check_content_type(headers: &HeaderMap) -> Answer<()> {
    let value =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let name = value.split(';').next().unwrap_or_default().trim();
    if name.eq_ignore_ascii_case(JSON) || name.eq_ignore_ascii_case(JSON_LINES) {
        return Ok(());
    }
    Err(ApiError::invalid(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        format!("send the header Content-Type: {JSON}"),
    ))
}

fn wrong_verb(allowed: &'static str) -> Response<Body> {
    let mut response =
        ApiError::invalid(StatusCode::METHOD_NOT_ALLOWED, format!("use {allowed}")).into_response();
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

fn protected(mut response: Response<Body>) -> Response<Body> {
    let headers: [(HeaderName, &'static str); 4] = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in headers {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
