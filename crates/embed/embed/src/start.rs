//! Builds a replica from its parts, and opens its port.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgrid_embed_core::{Service, Settings, StateMachine};
use raftgrid_grpc::grpcio::{self, Environment, Server};
use raftgrid_grpc::local_user::SameUser;
use raftgrid_grpc::port::listen_mutual;
use raftgrid_grpc::tls::{Tls, TlsFiles};
use raftgrid_raft_driver::{self as driver, RaftHandle, Runner};
use raftgrid_store::{Booted, Checkpointer, PeerStores, Store, StoreError};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_transport::{
    AddressBook, BootstrapCheck, BootstrapError, Connections, Dialer, DurableStores, Identity,
    PeerTransport, RaftService, RaftSlot, ReplacedPeers, StoredSnapshots, Superseded,
    TransportConfig,
};
use slog::error;

use crate::config::{Config, Security};
use crate::error::StartError;
use crate::host::{ProcessHost, forwarded_calls};
use crate::limits::{ELECTION_TICKS, LISTEN_ELECTION_TIMEOUTS, SNAPSHOT_TIMEOUT};

/// Index of the state from which all founders start. Only a majority commits more.
const BASE_INDEX: u64 = 1;

/// A running replica. The fields are dropped in this order.
pub(crate) struct Running<M> {
    _handover: Handover,
    _runner: Runner,
    _duties: Duties,
    _port: Port,
    pub(crate) cluster_id: String,
    pub(crate) checkpointer: Checkpointer<RocksDisk>,
    pub(crate) service: Arc<Service<M, RocksDisk>>,
    /// Whether another replica knows an earlier data directory of this one.
    pub(crate) superseded: Arc<AtomicBool>,
}

/// Makes another voter the leader when it is dropped. That spares the cluster an election timeout.
struct Handover(RaftHandle);

impl Drop for Handover {
    fn drop(&mut self) {
        let status = self.0.status();
        if status.leader == status.node && status.conf.voters.len() > 1 {
            let (sender, ended) = mpsc::channel();
            self.0.transfer_leadership(None, Box::new(move |_| drop(sender)));
            // The driver gives up by itself. The others then elect a leader as after a crash.
            let _: Result<(), _> = ended.recv();
        }
    }
}

/// The thread of the leader's own work, such as timers. It ends with the driver.
struct Duties(Option<JoinHandle<()>>);

impl Duties {
    fn start<M: StateMachine>(service: Arc<Service<M, RocksDisk>>) -> Result<Self, StartError> {
        let thread = std::thread::Builder::new().name("replica-duties".to_owned());
        let spawned = thread.spawn(move || futures::executor::block_on(service.run_duties()));
        let thread = spawned.map_err(|cause| StartError::Io { action: "start a thread", cause })?;
        Ok(Self(Some(thread)))
    }
}

impl Drop for Duties {
    fn drop(&mut self) {
        // The thread keeps the data directory open.
        let _ = self.0.take().map(JoinHandle::join);
    }
}

/// Lets any thread or task own a server.
struct Port(Mutex<Option<Server>>);

impl Port {
    fn open(
        config: &Config,
        env: &Arc<Environment>,
        tls: Option<&Arc<Tls>>,
        services: Vec<grpcio::Service>,
    ) -> Result<Self, StartError> {
        let (server, _) = listen_mutual(env, config.listen_address(), services, tls, Vec::new())?;
        Ok(Self(Mutex::new(Some(server))))
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        // Dropping a server runs an executor of `futures`, which panics inside another one.
        let server = self.0.get_mut().take();
        let _ = std::thread::spawn(move || drop(server)).join();
    }
}

/// How this replica connects, and who may connect to it.
struct Network {
    env: Arc<Environment>,
    tls: Option<Arc<Tls>>,
    same_user: Option<SameUser>,
}

impl Network {
    fn new(config: &Config) -> Result<Self, StartError> {
        let mut tls = None;
        let mut same_user = None;
        match config.security.clone() {
            Security::SameUser => {
                let failed =
                    |cause| StartError::Io { action: "resolve the address to listen on", cause };
                same_user = Some(SameUser::at(config.listen_address()).map_err(failed)?);
            }
            Security::MutualTls { certificate, key, authorities } => {
                let files = TlsFiles { certificate, key, authorities, client_authorities: None };
                tls = Some(Tls::load(files, &config.cluster, config.id, config.logger.clone())?);
            }
            Security::Insecure => {}
        }
        Ok(Self { env: raftgrid_grpc::channel::environment_of("raft-io", 1), tls, same_user })
    }
}

/// Blocks. At the first start of a founder, it waits for the other founders while the start
/// `is_wanted`.
pub(crate) fn start<M: StateMachine>(
    config: &Config,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Running<M>, StartError> {
    config.check()?;
    let network = Network::new(config)?;
    let logger = &config.logger;
    let booted = open_store(config, &network, is_wanted)?;
    let identity = identity(config, booted.identity.store_uuid.as_bytes().to_vec());
    let stores = Arc::new(DurableStores::new(booted.peer_stores.clone()));
    let snapshots = Arc::new(StoredSnapshots::new(booted.snapshots));
    let dialer = Dialer::new(network.env.clone(), network.tls.clone()).with_stores(stores.clone());
    let book = Arc::new(AddressBook::new(config.founders.clone()));
    let slot = RaftSlot::new();

    let transport = transport_config(config, identity.clone());
    let transport = PeerTransport::new(
        dialer.clone(),
        transport,
        book.clone(),
        slot.clone(),
        snapshots.clone(),
    );
    let transport = transport.with_metrics(&config.metrics);
    let host = ProcessHost {
        connections: Connections::new(dialer, identity.clone(), book.clone()),
        book: book.clone(),
        own: (config.id, booted.identity.store_uuid.into_bytes()),
        stores: booted.peer_stores.clone(),
        snapshots: snapshots.clone(),
        started: Instant::now(),
    };
    let cluster_id = booted.identity.cluster_id.clone();
    let checkpointer = booted.tables.checkpointer();
    let driver = driver_config(config);
    let start_driver = |applier, observer| {
        Runner::start(driver, booted.log, applier, transport, observer, logger.clone())
    };
    let (service, runner) =
        Service::start(settings(config), booted.tables, Arc::new(host), start_driver)?;
    let service = Arc::new(service);
    let superseded = Arc::new(AtomicBool::new(false));
    slot.fill(Arc::new(service.raft().clone()));

    let on_superseded =
        on_superseded(config, service.raft().clone(), booted.peer_stores, superseded.clone());
    let (raft_service, gate) = RaftService::new(identity, stores, slot, snapshots, logger.clone())
        .with_metrics(&config.metrics)
        .with_book(book)
        .with_conflicts(on_superseded, ReplacedPeers::default())
        .with_tls(network.tls.clone())
        .with_same_user(network.same_user)
        .build();
    let services = vec![raft_service, forwarded_calls(gate, Arc::downgrade(&service))];
    Ok(Running {
        _port: Port::open(config, &network.env, network.tls.as_ref(), services)?,
        _duties: Duties::start(service.clone())?,
        _handover: Handover(service.raft().clone()),
        _runner: runner,
        cluster_id,
        checkpointer,
        service,
        superseded,
    })
}

fn transport_config(config: &Config, identity: Identity) -> TransportConfig {
    TransportConfig {
        identity,
        snapshot_bytes_per_second: 0,
        snapshot_timeout: SNAPSHOT_TIMEOUT,
        logger: config.logger.clone(),
    }
}

fn settings(config: &Config) -> Settings {
    Settings {
        id: config.id,
        attempt_timeout: config.election_timeout,
        call_timeout: config.call_timeout,
    }
}

fn identity(config: &Config, store_uuid: Vec<u8>) -> Identity {
    Identity {
        cluster_id: config.cluster_id(),
        node_id: config.id,
        store_uuid,
        client_address: String::new(),
        raft_address: config.address.clone(),
        raft_address_configured: true,
        cluster_version: 1,
    }
}

fn driver_config(config: &Config) -> driver::Config {
    let election_timeout_ms = config.election_timeout.as_millis() as u64;
    driver::Config {
        tick_ms: election_timeout_ms / ELECTION_TICKS,
        election_timeout_ms,
        auto_promote: false,
        metrics: config.metrics.clone(),
        ..driver::Config::new(config.id)
    }
}

pub(crate) fn create_dir(dir: &Path) -> Result<(), StartError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|cause| StartError::Io { action: "create the data directory", cause })
}

/// Opens the data directory. Before a founder creates the cluster, it asks the others whether it
/// exists.
fn open_store(
    config: &Config,
    network: &Network,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Booted<RocksDisk>, StartError> {
    if raftgrid_backup_files::is_backup(&config.dir) {
        let cause = "it is a backup; give Replica::restore an empty directory".to_owned();
        return Err(StartError::Config { field: "dir", cause });
    }
    create_dir(&config.dir)?;
    let mut refusal = None;
    let booted =
        Store::open_with(RocksDisk::new(), &config.dir, config.boot_mode(), |store_uuid| {
            let check = BootstrapCheck {
                env: network.env.clone(),
                tls: network.tls.clone(),
                same_user: network.same_user.clone(),
                identity: identity(
                    config,
                    store_uuid.map_or_else(Vec::new, |id| id.as_bytes().to_vec()),
                ),
                listen: config.listen_address().to_owned(),
                members: config.founders.clone().into_iter().collect(),
                hints: None,
                wait: match config.founders.len() {
                    1 => config.election_timeout * LISTEN_ELECTION_TIMEOUTS,
                    _ => Duration::MAX,
                },
                logger: config.logger.clone(),
            };
            check.run_while(is_wanted).map_err(|error| refusal.insert(error).to_string().into())
        });
    // The texts of these errors tell operators of controld what to do.
    booted.map_err(|error| match (refusal, error) {
        (Some(BootstrapError::Listen(error)), _) => error.into(),
        (Some(BootstrapError::ClusterExists { .. }), _) | (_, StoreError::Superseded { .. }) => {
            StartError::LostData { id: config.id }
        }
        (None | Some(BootstrapError::Abandoned), error) => error.into(),
    })
}

/// Returns what happens when another replica knows an earlier data directory of this one. Unless
/// this replica has formed a majority with others, it refuses all calls and later starts.
fn on_superseded(
    config: &Config,
    raft: RaftHandle,
    stores: PeerStores<RocksDisk>,
    flag: Arc<AtomicBool>,
) -> Superseded {
    let id = config.id;
    let logger = config.logger.clone();
    Arc::new(move |from, store_uuid| {
        let Ok(store) = <[u8; 16]>::try_from(store_uuid) else { return };
        let status = raft.status();
        if (status.conf.voters.len() > 1 && status.commit > BASE_INDEX)
            || flag.swap(true, Ordering::SeqCst)
        {
            return;
        }
        error!(
            logger,
            "another replica knows an earlier data directory of this one";
            "replica" => from
        );
        if let Err(error) = stores.set(id, store) {
            error!(logger, "failed to mark the data directory as superseded"; "error" => %error);
        }
    })
}
