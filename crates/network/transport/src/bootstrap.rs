//! The question that a replica with an empty data directory asks before it creates a cluster: does
//! any other bootstrap member know an earlier data directory of mine?
//!
//! If one does, the cluster exists, and this replica lost its data. Two such replicas would be a
//! majority that knows nothing of what was acknowledged. All bootstrap members are asked. Those
//! that create the cluster at the same time answer, too, so a new cluster starts as soon as all are
//! up. A member that doesn't answer may be the only one that knows the earlier directory. So the
//! wait for it ends only if it has a limit and no other member has entries of the cluster.
//!
//! A bootstrap member that has no others to ask listens for replicas that joined it earlier.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, ClientStreamingSink, Environment, RequestStream, RpcContext};
use raftgrid_grpc::answer::ask_now;
use raftgrid_grpc::core_log::explained;
use raftgrid_grpc::local_user::SameUser;
use raftgrid_grpc::port::{ListenError, listen_mutual};
use raftgrid_grpc::request::answer_single;
use raftgrid_grpc::tls::Tls;
use raftgrid_raft_driver::{Index, NodeId};
use raftgrid_transport_proto::{
    CheckBootstrapRequest, CheckBootstrapResponse, RaftDone, RaftFrame,
};
use slog::{Logger, info, warn};

use crate::address_book::{AddressBook, Hints};
use crate::dialer::Dialer;
use crate::handshake::{
    HandshakeValidator, Identity, KnownStores, PeerIdentity, ReplacedPeers, StoreRefused,
    Superseded,
};
use crate::limits;
use crate::methods::{PEER_CHECK_BOOTSTRAP, PEER_RAFT};

/// Answers the question of another member. `last_index` is that of this replica's log.
pub(crate) fn answer_check(
    validator: &Arc<HandshakeValidator>,
    ctx: &RpcContext<'_>,
    last_index: impl FnOnce() -> Index + Send + 'static,
    call: (RequestStream<CheckBootstrapRequest>, ClientStreamingSink<CheckBootstrapResponse>),
) {
    let serve = |caller: PeerIdentity, request: CheckBootstrapRequest| async move {
        let last_index = last_index();
        Ok(CheckBootstrapResponse {
            // The first index is that of the bootstrap members' snapshot.
            has_entries: last_index > 1,
            last_index,
            ..caller.check_bootstrap(request.get_hello())?
        })
    };
    // A member that did not get the answer asks again.
    ctx.spawn(answer_single(validator.caller(ctx), call, serve).map(drop));
}

/// Shows the hello of a stream to `validator`, which accepts none because it has no data directory.
fn refuse_stream(
    validator: &Arc<HandshakeValidator>,
    ctx: &RpcContext<'_>,
    stream: RequestStream<RaftFrame>,
    sink: ClientStreamingSink<RaftDone>,
) {
    let serve = |caller: PeerIdentity, frame: RaftFrame| async move {
        caller.check(frame.hello.as_ref()).map(|_| RaftDone::new())
    };
    // The caller opens another stream in any case.
    ctx.spawn(answer_single(validator.caller(ctx), (stream, sink), serve).map(drop));
}

/// A replica without data has met no other one.
struct NoStores;

impl KnownStores for NoStores {
    fn check_store(&self, _node: NodeId, _store_uuid: &[u8]) -> Result<(), StoreRefused> {
        Err(StoreRefused::NoDirectory)
    }
    fn learn(&self, _node: NodeId, _store_uuid: &[u8]) {}
    fn store_of(&self, _node: NodeId) -> Vec<u8> {
        Vec::new()
    }
}

/// Asks the other bootstrap members whether this replica may create a cluster.
pub struct BootstrapCheck {
    pub env: Arc<Environment>,
    pub tls: Option<Arc<Tls>>,
    /// `None`: the user of a connection isn't checked.
    pub same_user: Option<SameUser>,
    /// `store_uuid` is empty if the directory has no id yet.
    pub identity: Identity,
    /// host:port on which the others ask the same.
    pub listen: String,
    /// The replicas to ask, with the addresses of their Raft ports. An entry for this one is
    /// ignored. An address is "" if only `hints` can know it.
    pub members: Vec<(NodeId, String)>,
    /// Further addresses of `members`. They never change who must answer.
    pub hints: Option<Hints>,
    /// Longest wait for members that don't answer, as long as no member has entries of the cluster.
    /// `Duration::MAX` means no limit. A single member listens for this time.
    pub wait: Duration,
    pub logger: Logger,
}

/// Why a replica must not create the cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(
        "replica {other} knows another data directory of replica {own}, so the cluster exists \
         already; if a disk or volume is missing, mount it; if the data are lost, start this \
         replica with --join and a new --node-id, and run `gridctl member replace {own} NEW_ID`"
    )]
    ClusterExists { own: NodeId, other: NodeId },
    #[error("the start was abandoned")]
    Abandoned,
    #[error(transparent)]
    Listen(#[from] ListenError),
}

impl BootstrapCheck {
    /// Fails if this replica must not create the cluster. Blocks until all other
    /// bootstrap members have answered, one of them objects, or the wait is over.
    pub fn run(&self) -> Result<(), BootstrapError> {
        self.run_while(&|| true)
    }

    /// Like `run`, but also fails soon after `is_wanted` returns false.
    pub fn run_while(&self, is_wanted: &dyn Fn() -> bool) -> Result<(), BootstrapError> {
        let own = self.identity.node_id;
        let mut missing: Vec<NodeId> =
            self.members.iter().map(|(node, _)| *node).filter(|node| *node != own).collect();
        if missing.is_empty() {
            return self.listen_alone(is_wanted);
        }
        let validator =
            HandshakeValidator::new(self.identity.clone(), Arc::new(NoStores), self.logger.clone());
        let validator =
            Arc::new(validator.with_tls(self.tls.clone()).with_same_user(self.same_user.clone()));
        let service = grpcio::ServiceBuilder::new()
            .add_client_streaming_handler(&PEER_CHECK_BOOTSTRAP, move |ctx, stream, sink| {
                answer_check(&validator, &ctx, || 0, (stream, sink))
            })
            .build();
        // The server stops when this function returns, and the replica opens the port again.
        let _server =
            listen_mutual(&self.env, &self.listen, vec![service], self.tls.as_ref(), Vec::new())?;
        info!(self.logger,
            "the data directory is empty, asking the other bootstrap members about the cluster";
            "members" => ?missing);
        let (sender, answers) = channel();
        // The threads end after the first answer, or soon after this function returned.
        let wanted = Arc::new(());
        self.ask_others(&sender, &wanted);
        let mut deadline = Instant::now().checked_add(self.wait);
        if deadline.is_none() {
            info!(
                self.logger,
                "waiting until all bootstrap members are up; to create a new cluster without \
                 some of them, set raft.bootstrap_wait for this start"
            );
        }
        let mut cluster_runs = false;
        while !missing.is_empty() {
            let Some((node, answer)) = receive(&answers, deadline, is_wanted)? else {
                warn!(self.logger,
                    "creating the cluster without having asked all bootstrap members";
                    "unresponsive" => ?missing);
                break;
            };
            let known = answer.get_store_uuid();
            if !known.is_empty() && known != self.identity.store_uuid {
                return Err(BootstrapError::ClusterExists { own, other: node });
            }
            missing.retain(|other| *other != node);
            if answer.has_entries && !missing.is_empty() && !cluster_runs {
                cluster_runs = true;
                deadline = None;
                warn!(self.logger, "the cluster runs already, so this replica waits until all \
                                    bootstrap members have said that they never met it; if one \
                                    is gone for good, start this replica with --join and a new \
                                    --node-id, and run `gridctl member replace {own} NEW_ID`; if \
                                    the others have no majority, recover the cluster first \
                                    (docs/how-to/recover-from-a-lost-majority.md)";
                    "missing" => ?missing);
            }
        }
        Ok(())
    }

    /// Asks each other member on a thread of its own, as long as `wanted` exists.
    fn ask_others(&self, sender: &Sender<(NodeId, CheckBootstrapResponse)>, wanted: &Arc<()>) {
        let own = self.identity.node_id;
        for (node, address) in self.members.iter().filter(|(node, _)| *node != own) {
            let question = Question::new(self, *node, address);
            let sender = sender.clone();
            let wanted = Arc::downgrade(wanted);
            let asked =
                std::thread::Builder::new().name(format!("bootstrap-{node}")).spawn(move || {
                    if let Some(answer) = question.answer(&wanted) {
                        let _ = sender.send((question.node, answer));
                    }
                });
            if let Err(error) = asked {
                warn!(self.logger, "failed to start a thread"; "error" => %error);
            }
        }
    }

    /// Fails if a replica calls that knows an earlier data directory of this one. The members of a
    /// running cluster call with heartbeats or requests for votes.
    fn listen_alone(&self, is_wanted: &dyn Fn() -> bool) -> Result<(), BootstrapError> {
        if self.wait.is_zero() {
            return Ok(());
        }
        let (sender, callers) = channel::<NodeId>();
        let superseded: Superseded = Arc::new(move |node: NodeId, _: &[u8]| {
            // Fails only after the wait. The running replica then gets the next call.
            let _ = sender.send(node);
        });
        let validator =
            HandshakeValidator::new(self.identity.clone(), Arc::new(NoStores), self.logger.clone());
        let validator = validator.with_conflicts(Some(superseded), ReplacedPeers::default());
        let validator =
            Arc::new(validator.with_tls(self.tls.clone()).with_same_user(self.same_user.clone()));
        let service = grpcio::ServiceBuilder::new()
            .add_client_streaming_handler(&PEER_RAFT, move |ctx, stream, sink| {
                refuse_stream(&validator, &ctx, stream, sink)
            })
            .build();
        let _server =
            listen_mutual(&self.env, &self.listen, vec![service], self.tls.as_ref(), Vec::new())?;
        info!(self.logger,
            "the data directory is empty, listening for replicas of an existing cluster";
            "wait_s" => self.wait.as_secs());
        match receive(&callers, Instant::now().checked_add(self.wait), is_wanted)? {
            Some(node) => {
                Err(BootstrapError::ClusterExists { own: self.identity.node_id, other: node })
            }
            None => Ok(()),
        }
    }
}

/// Returns the next message, or `None` if none comes before the deadline.
fn receive<T>(
    messages: &Receiver<T>,
    deadline: Option<Instant>,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Option<T>, BootstrapError> {
    while is_wanted() {
        let left = deadline
            .map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
        match messages.recv_timeout(left.min(limits::BOOTSTRAP_POLL)) {
            Err(RecvTimeoutError::Timeout) if left > limits::BOOTSTRAP_POLL => {}
            message => return Ok(message.ok()),
        }
    }
    Err(BootstrapError::Abandoned)
}

/// The question to one member.
struct Question {
    node: NodeId,
    dialer: Dialer,
    book: AddressBook,
    request: CheckBootstrapRequest,
    logger: Logger,
}

impl Question {
    fn new(check: &BootstrapCheck, node: NodeId, address: &str) -> Self {
        let dialer = Dialer::new(check.env.clone(), check.tls.clone());
        let book = AddressBook::new([(node, address.to_owned())]).with_hints(check.hints.clone());
        let mut request = CheckBootstrapRequest::new();
        request.set_hello(dialer.hello(&check.identity, node));
        Self { node, dialer, book, request, logger: check.logger.clone() }
    }

    /// Asks until there is an answer. Returns `None` if it is no longer wanted.
    fn answer(&self, wanted: &Weak<()>) -> Option<CheckBootstrapResponse> {
        let mut reason = String::new();
        while wanted.strong_count() > 0 {
            match self.book.get(self.node) {
                Some(address) => {
                    if let Some(answer) = self.ask_at(&address, wanted, &mut reason) {
                        return Some(answer);
                    }
                }
                None => std::thread::sleep(limits::RECONNECT_BACKOFF.delay(0)),
            }
        }
        None
    }

    /// Asks until the book has another address. `reason` is the failure that was logged last.
    fn ask_at(
        &self,
        address: &str,
        wanted: &Weak<()>,
        reason: &mut String,
    ) -> Option<CheckBootstrapResponse> {
        let client = Client::new(self.dialer.channel(self.node, address));
        let since = Instant::now();
        while wanted.strong_count() > 0 && self.book.get(self.node).as_deref() == Some(address) {
            if block_on(client.channel().wait_for_connected(limits::BOOTSTRAP_ANSWER_TIMEOUT)) {
                let option = CallOption::default().timeout(limits::BOOTSTRAP_ANSWER_TIMEOUT);
                match ask_now(&client, &PEER_CHECK_BOOTSTRAP, &self.request, option) {
                    Ok(answer) => return Some(answer),
                    Err(error) => {
                        let new = explained(&error.to_string());
                        if new != *reason {
                            info!(
                                self.logger,
                                "a bootstrap member does not answer";
                                "member" => self.node,
                                "reason" => &new
                            );
                            *reason = new;
                        }
                    }
                }
            }
            if since.elapsed() >= limits::CONNECT_TIME_MAX {
                self.book.failed(self.node, address);
            }
            std::thread::sleep(limits::RECONNECT_BACKOFF.delay(0));
        }
        None
    }
}
