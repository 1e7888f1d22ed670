//! Calls and their retries: tries one endpoint after another until there is an answer or the
//! deadline is reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{Either, Shared, select};
use parking_lot::{Mutex, MutexGuard};
use protobuf::Message;
use raftgrid_proto::v1::{SessionAnswer, SessionCall};
use raftgrid_rpc::answer::ask;
use raftgrid_rpc::channel::{api_channel, bulk_api_channel, is_loopback, quiet_api_channel};
use raftgrid_rpc::grpcio::{CallOption, Client as Stub, Environment, MetadataBuilder};
use raftgrid_rpc::methods::Rpc;
use raftgrid_rpc::tls::Trust;
use raftgrid_rpc::token::{METADATA_KEY, Token};
use raftgrid_rpc::wait::within;
use uuid::Uuid;

use crate::batcher::Batcher;
use crate::config::ClientConfig;
use crate::endpoints::Endpoints;
use crate::error::ClientError;
use crate::handshake::HandshakeProblem;
use crate::limits::{BACKOFF, FULL_RETRY_TIME_MIN, HANDSHAKE_TIMEOUT};
use crate::suspects::Suspects;

/// Reads have batches of their own, because they go to other replicas and wait for no disk.
#[derive(Default)]
pub(crate) struct Batchers {
    pub(crate) reads: Batcher<SessionCall, SessionAnswer>,
    pub(crate) writes: Batcher<SessionCall, SessionAnswer>,
}

/// Returns a new request id. It is a UUIDv7, because the servers read its creation time.
pub fn request_id() -> String {
    Uuid::now_v7().to_string()
}

/// A blocking client of the control plane. Clones share endpoints and connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    token: Option<Token>,
    /// Shared only by clients with the same token.
    pub(crate) batchers: Arc<Batchers>,
}

type End = Shared<oneshot::Receiver<()>>;

struct Inner {
    config: ClientConfig,
    env: Arc<Environment>,
    endpoints: Mutex<Endpoints>,
    /// That of `config`, until it is replaced.
    trust: Mutex<Option<Trust>>,
    /// Connections for small calls, by endpoint.
    stubs: Mutex<BTreeMap<String, Stub>>,
    /// Connections for uploads and downloads, by endpoint.
    bulk_stubs: Mutex<BTreeMap<String, Stub>>,
    /// By endpoint. Dropping the sender ends the small calls that wait for it.
    ends: Mutex<BTreeMap<String, (oneshot::Sender<()>, End)>>,
    /// The longest wait for a chunk of the last transfer.
    longest_chunk: Mutex<Duration>,
}

impl Client {
    /// Creates a client with its own gRPC environment. Connects when the first call is made.
    pub fn new(config: ClientConfig) -> Result<Self, ClientError> {
        let env = raftgrid_rpc::environment(&config.name);
        Self::with_environment(config, env)
    }

    /// Creates a client with its own connections in an existing gRPC environment.
    pub fn with_environment(
        config: ClientConfig,
        env: Arc<Environment>,
    ) -> Result<Self, ClientError> {
        let endpoints = Endpoints::new(&config.endpoints)?;
        let token = config.token.clone();
        let inner = Inner {
            trust: Mutex::new(config.trust.clone()),
            config,
            env,
            endpoints: Mutex::new(endpoints),
            stubs: Mutex::new(BTreeMap::new()),
            bulk_stubs: Mutex::new(BTreeMap::new()),
            ends: Mutex::default(),
            longest_chunk: Mutex::default(),
        };
        Ok(Self { inner: Arc::new(inner), token, batchers: Arc::default() })
    }

    /// Returns a client that shares the endpoints and connections, and sends another token.
    pub fn with_token(&self, token: Token) -> Self {
        Self { inner: self.inner.clone(), token: Some(token), batchers: Arc::default() }
    }

    /// Makes further calls use new connections with these authorities. Running calls continue.
    pub fn replace_trust(&self, trust: Trust) {
        *self.inner.trust.lock() = Some(trust);
        self.inner.stubs.lock().clear();
        self.inner.bulk_stubs.lock().clear();
    }

    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Returns the options of a call to `endpoint`.
    pub(crate) fn call_option(&self, endpoint: &str, timeout: Duration) -> CallOption {
        self.option_without_deadline(endpoint).timeout(timeout)
    }

    pub(crate) fn option_without_deadline(&self, endpoint: &str) -> CallOption {
        let option = CallOption::default();
        let is_private = || self.inner.config.trust.is_some() || is_loopback(endpoint);
        let Some(token) = self.token.as_ref().filter(|_| is_private()) else { return option };
        let mut headers = MetadataBuilder::with_capacity(1);
        headers.add_str(METADATA_KEY, &token.to_header()).expect("a token is printable ASCII");
        option.headers(headers.build())
    }

    /// Returns the settings with which this client was made.
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    pub(crate) fn lock_endpoints(&self) -> MutexGuard<'_, Endpoints> {
        self.inner.endpoints.lock()
    }

    /// Returns host:port of all known replicas.
    pub fn endpoints(&self) -> Vec<String> {
        self.inner.endpoints.lock().all()
    }

    /// Returns the endpoint that the next call tries first.
    pub fn preferred(&self) -> String {
        self.inner.endpoints.lock().preferred()
    }

    /// Makes `address` the endpoint that is tried first, for example because it leads. Adds it if
    /// it is new, and ignores it if it isn't host:port.
    pub fn prefer(&self, address: &str) {
        self.inner.endpoints.lock().prefer(address);
    }

    /// Like `prefer`, for when all endpoints have failed. If the list is full, `address` replaces
    /// one.
    pub fn switch_to(&self, address: &str) {
        self.inner.endpoints.lock().switch_to(address);
    }

    /// Like `prefer`, but ignores an unknown address. A server's own address may not be reachable
    /// from here.
    pub fn prefer_known(&self, address: &str) {
        self.inner.endpoints.lock().prefer_known(address);
    }

    /// Adds replicas that a server has named.
    pub fn learn(&self, addresses: &[String]) {
        let mut endpoints = self.inner.endpoints.lock();
        addresses.iter().for_each(|address| endpoints.learn(address));
    }

    /// Makes a call, with retries until `timeout`. If an endpoint is unavailable or takes too long,
    /// the next one is tried; after all of them, there is a pause.
    ///
    /// The request must have a request id or a natural key, so that sending it twice is safe.
    pub fn call<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ClientError> {
        self.call_with_attempt_timeout(rpc, request, timeout, self.inner.config.attempt_timeout)
    }

    /// Like `call`, but with another timeout for each attempt.
    pub(crate) fn call_with_attempt_timeout<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
        attempt_timeout: Duration,
    ) -> Result<Resp, ClientError> {
        self.retry(timeout, |endpoint, left| {
            self.call_on(endpoint, rpc, request, left.min(attempt_timeout))
        })
    }

    /// Makes one attempt, at the preferred endpoint. If it fails in a way that another endpoint may
    /// not, the next call prefers another one.
    pub fn call_once<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ClientError> {
        let endpoint = self.preferred();
        self.call_on(&endpoint, rpc, request, timeout)
            .inspect_err(|error| self.note_failure(&endpoint, error))
    }

    /// Makes one attempt, at this endpoint (host:port).
    pub fn call_on<Req: Message, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ClientError> {
        self.call_until(endpoint, rpc, request, timeout, self.end_of(endpoint))
    }

    /// Ends the small calls that wait for a replica that has probably failed, so that they try
    /// another one. They fail with `Unavailable`.
    pub fn abandon(&self, endpoint: &str) {
        self.inner.endpoints.lock().remove_reader(endpoint);
        self.inner.ends.lock().remove(endpoint);
    }

    fn end_of(&self, endpoint: &str) -> End {
        let mut ends = self.inner.ends.lock();
        if let Some((_, end)) = ends.get(endpoint) {
            return end.clone();
        }
        let (sender, end) = oneshot::channel();
        ends.entry(endpoint.to_owned()).or_insert((sender, end.shared())).1.clone()
    }

    /// Like `call_on`. While it waits, `pause` says how long to go on, or `None` to end the call.
    pub fn call_while<Req: Message, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
        mut pause: impl FnMut() -> Option<Duration>,
    ) -> Result<Resp, ClientError> {
        let failed = |error| ClientError::from_rpc(endpoint, error);
        let option = self.call_option(endpoint, timeout);
        let mut call =
            Box::pin(ask(&self.stub(endpoint), &rpc.method, request, option).map_err(failed)?);
        while let Some(time) = pause() {
            if let Some(answer) = within(time, &mut call) {
                return answer.map_err(failed);
            }
        }
        Err(ended(endpoint))
    }

    /// Like `call_on`. Cancels the call when `end` completes, and then fails with `Unavailable`.
    pub fn call_until<Req: Message, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
        end: impl Future + Unpin,
    ) -> Result<Resp, ClientError> {
        let failed = |error| ClientError::from_rpc(endpoint, error);
        let call =
            ask(&self.stub(endpoint), &rpc.method, request, self.call_option(endpoint, timeout));
        match block_on(select(Box::pin(call.map_err(failed)?), end)) {
            Either::Left((answer, _)) => answer.map_err(failed),
            Either::Right(_) => Err(ended(endpoint)),
        }
    }

    /// Makes the next small call to `endpoint` use a new connection. Running ones continue.
    pub fn reconnect(&self, endpoint: &str) {
        self.inner.stubs.lock().remove(endpoint);
    }

    /// Calls `attempt(endpoint, time left)` until it succeeds, fails for good, or `timeout` has
    /// passed.
    pub(crate) fn retry<T>(
        &self,
        timeout: Duration,
        mut attempt: impl FnMut(&str, Duration) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let started = Instant::now();
        let left = || timeout.saturating_sub(started.elapsed());
        self.retry_while(&left, |endpoint| attempt(endpoint, left().max(Duration::from_millis(1))))
    }

    /// Like `retry`. `left` returns how long further attempts may start.
    pub(crate) fn retry_while<T>(
        &self,
        left: &dyn Fn() -> Duration,
        mut attempt: impl FnMut(&str) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let started = Instant::now();
        let mut pauses = Pauses::default();
        let mut tried = 0_usize;
        let mut failed_handshakes = 0;
        let mut suspects = Suspects::default();
        loop {
            let endpoint = suspects.required(tried).unwrap_or_else(|| self.preferred());
            let error = match attempt(&endpoint) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !error.retryable() {
                return Err(error);
            }
            self.note_failure(&endpoint, &error);
            suspects.note(&endpoint, &error);
            tried += 1;
            let endpoints = self.inner.endpoints.lock().count();
            let overloaded = matches!(
                error,
                ClientError::Busy(_) | ClientError::Full(_) | ClientError::RateLimited { .. }
            );
            let pause = if overloaded || tried.is_multiple_of(endpoints) {
                pauses.next().max(error.retry_after())
            } else {
                Duration::ZERO
            };
            failed_handshakes = match error.handshake_problem() {
                None | Some(HandshakeProblem::Closed) => 0,
                Some(_) => failed_handshakes + 1,
            };
            let is_hopeless =
                failed_handshakes >= endpoints && started.elapsed() >= HANDSHAKE_TIMEOUT;
            let is_full = matches!(error, ClientError::Full(_));
            let needed = if is_full { pause + FULL_RETRY_TIME_MIN } else { pause };
            if needed >= left() || is_hopeless {
                return Err(self.timed_out(error, started.elapsed()));
            }
            std::thread::sleep(pause);
        }
    }

    /// After a failure at `endpoint`, prefers the leader that the error names, or else the next
    /// endpoint.
    pub fn note_failure(&self, endpoint: &str, error: &ClientError) {
        // A rate limit says nothing against the endpoint.
        if !error.retryable() || matches!(error, ClientError::RateLimited { .. }) {
            return;
        }
        let mut endpoints = self.inner.endpoints.lock();
        endpoints.remove_reader(endpoint);
        match error {
            ClientError::Unavailable { leader, .. } => {
                match leader.as_deref().filter(|leader| *leader != endpoint) {
                    Some(leader) => endpoints.prefer(leader),
                    None => endpoints.failed(endpoint),
                }
            }
            _ => endpoints.failed(endpoint),
        }
    }

    fn timed_out(&self, error: ClientError, waited: Duration) -> ClientError {
        match error {
            ClientError::Unavailable { cause, leader, .. } => ClientError::Unavailable {
                endpoints: self.endpoints().join(","),
                waited_ms: waited.as_millis(),
                cause,
                leader,
            },
            other => other,
        }
    }

    /// Returns the connection for small calls.
    pub(crate) fn stub(&self, endpoint: &str) -> Stub {
        let channel = if self.inner.config.pings { api_channel } else { quiet_api_channel };
        self.inner
            .stubs
            .lock()
            .entry(endpoint.to_owned())
            .or_insert_with(|| {
                Stub::new(channel(&self.inner.env, endpoint, self.inner.trust.lock().as_ref()))
            })
            .clone()
    }

    /// Returns the connection for uploads and downloads.
    pub(crate) fn bulk_stub(&self, endpoint: &str) -> Stub {
        self.inner
            .bulk_stubs
            .lock()
            .entry(endpoint.to_owned())
            .or_insert_with(|| {
                Stub::new(bulk_api_channel(
                    &self.inner.env,
                    endpoint,
                    self.inner.trust.lock().as_ref(),
                ))
            })
            .clone()
    }

    pub(crate) fn longest_chunk(&self) -> MutexGuard<'_, Duration> {
        self.inner.longest_chunk.lock()
    }

    /// Makes the next transfer use a new connection. Running ones continue.
    pub(crate) fn forget_bulk_stub(&self, endpoint: &str) {
        self.inner.bulk_stubs.lock().remove(endpoint);
    }
}

fn ended(endpoint: &str) -> ClientError {
    ClientError::unavailable(endpoint, "the caller has ended the call".to_owned())
}

/// Collects the rows of all pages. `page` fetches the page for a token, and `take` returns its rows
/// and the next token.
pub(crate) fn all_pages<Resp: Message, T>(
    mut page: impl FnMut(Vec<u8>) -> Result<Resp, ClientError>,
    mut take: impl FnMut(Resp) -> (Vec<T>, Vec<u8>),
) -> Result<Vec<T>, ClientError> {
    let mut all = Vec::new();
    let mut token = Vec::new();
    loop {
        let (rows, next) = take(page(token.clone())?);
        all.extend(rows);
        if next.is_empty() || next == token {
            return Ok(all);
        }
        token = next;
    }
}

/// Counts the failures in a row, and returns the pause after each.
#[derive(Default)]
pub(crate) struct Pauses(u32);

impl Pauses {
    pub(crate) fn next(&mut self) -> Duration {
        // These bits of a version 4 UUID are random, so this crate needs no generator.
        let pause_ms = BACKOFF.jittered_ms(self.0, u64::from(Uuid::new_v4().as_u128() as u32));
        self.0 = self.0.saturating_add(1);
        Duration::from_millis(pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::CALL_TIMEOUT;

    fn client(endpoints: &[&str]) -> Client {
        Client::new(ClientConfig::new(endpoints.iter().copied())).expect("the endpoints are valid")
    }

    fn unavailable(endpoint: &str, cause: &str) -> ClientError {
        ClientError::unavailable(endpoint, cause.to_owned())
    }

    #[test]
    fn a_request_with_which_two_replicas_have_vanished_goes_to_no_third() {
        let ask = |first_cause: &str| {
            let mut asked = Vec::new();
            let _failed = client(&["a:1", "b:2", "c:3"]).retry(CALL_TIMEOUT, |endpoint, _| {
                asked.push(endpoint.to_owned());
                match asked.len() {
                    1 => Err(unavailable(endpoint, first_cause)),
                    2..=5 => Err(unavailable(endpoint, "Socket closed")),
                    _ => Ok(()),
                }
            });
            asked.join(" ")
        };
        assert_eq!(ask("recvmsg:Connection reset by peer"), "a:1 b:2 a:1 b:2 a:1 b:2");
        assert_eq!(ask("failed to connect to all addresses"), "a:1 b:2 c:3 c:3 b:2 c:3");
    }

    #[test]
    fn after_an_unavailable_endpoint_the_next_one_or_the_named_leader_is_tried() {
        let client = client(&["a:1", "b:2", "c:3"]);
        let mut asked = Vec::new();
        let got = client.retry(Duration::from_secs(60), |endpoint, _| {
            asked.push(endpoint.to_owned());
            match endpoint {
                "a:1" => Err(unavailable(endpoint, "connection refused")),
                "b:2" => {
                    let status = raftgrid_rpc::status::no_leader("d:4", "try there");
                    Err(ClientError::from_rpc(
                        endpoint,
                        raftgrid_rpc::grpcio::Error::RpcFailure(status),
                    ))
                }
                other => Ok(other.to_owned()),
            }
        });
        assert_eq!(got.expect("the leader answers"), "d:4");
        assert_eq!(asked, ["a:1", "b:2", "d:4"]);
        assert_eq!(client.preferred(), "d:4", "the next call starts there");
    }

    #[test]
    fn an_error_that_every_endpoint_would_return_ends_the_call() {
        let client = client(&["a:1", "b:2"]);
        let mut asked = 0;
        let got: Result<(), _> = client.retry(Duration::from_secs(60), |_, _| {
            asked += 1;
            Err(ClientError::NotFound("job digits".to_owned()))
        });
        assert!(matches!(got, Err(ClientError::NotFound(_))));
        assert_eq!(asked, 1);
    }

    #[test]
    fn the_deadline_ends_the_attempts_and_the_error_names_all_endpoints() {
        let client = client(&["a:1", "b:2"]);
        let got: Result<(), _> = client
            .retry(Duration::from_millis(30), |endpoint, _| Err(unavailable(endpoint, "refused")));
        let text = got.expect_err("no endpoint answers").to_string();
        assert!(text.contains("a:1,b:2") && text.contains("refused"), "{text}");
    }

    #[test]
    fn a_rate_limit_is_waited_for_unless_the_deadline_comes_first() {
        let limited = |ms| {
            let status = raftgrid_rpc::status::rate_limited("too many calls", ms);
            ClientError::from_rpc("a:1", raftgrid_rpc::grpcio::Error::RpcFailure(status))
        };
        let client = client(&["a:1", "b:2"]);
        let mut first = None;
        let got = client.retry(Duration::from_secs(60), |endpoint, _| {
            match first.replace(Instant::now()) {
                None => Err(limited(100)),
                Some(first) => Ok((endpoint.to_owned(), first.elapsed())),
            }
        });
        let (endpoint, waited) = got.expect("the second attempt succeeds");
        // A sleep is never shorter than it should be, so a slow machine can't fail this.
        assert!(endpoint == "a:1" && waited >= Duration::from_millis(100), "{endpoint} {waited:?}");

        let mut asked = 0;
        let got: Result<(), _> = client.retry(Duration::from_secs(60), |_, _| {
            asked += 1;
            Err(limited(61_000))
        });
        let text = got.expect_err("the wait is too long").to_string();
        assert!(
            asked == 1 && text.contains("gave up") && text.contains("61000 ms"),
            "{asked}: {text}"
        );
    }

    #[test]
    fn backoff_doubles_within_its_bounds() {
        let mut pauses = Pauses::default();
        for exponent in 0..20 {
            let step = BACKOFF.delay(exponent);
            let pause = pauses.next();
            assert!(pause >= step / 2 && pause <= step, "{exponent}: {pause:?}");
        }
    }
}
