//! Builds a replica from its parts and opens its ports.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use raftgrid_api::limits::STALL_TIMEOUT;
use raftgrid_api::{ApiConfig, Ports, Services};
use raftgrid_gossip::Gossip;
use raftgrid_http::HttpServer;
use raftgrid_mirror::Mirror;
use raftgrid_os::clock::SystemClock;
use raftgrid_peer_rpc::{PeerClients, PeerService};
use raftgrid_replica::{DiskGauge, Replica, ReplicaCluster, ReplicaConfig};
use raftgrid_replica_settings::{SNAPSHOT_TIMEOUT_MS, StartupConfig};
use raftgrid_rpc::grpcio::{Environment, Server};
use raftgrid_rpc::serve::{BUFFER_BYTES_MAX, listen_mutual, listen_with};
use raftgrid_rpc::tls::Tls;
use raftgrid_store::limits::BALLAST_BYTES;
use raftgrid_store::{BootMode, Booted, DiskSpaceMonitor, PeerStores, Store, StoreError};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_transport::{
    AddressBook, BootstrapCheck, Dialer, DurableStores, Hints, Identity, KnownStores,
    PeerTransport, RaftService, RaftSlot, ReplacedPeers, StoredSnapshots, Superseded,
    TransportConfig, handshakes_failed,
};
use slog::{Logger, error, info, warn};

use crate::access::{self, anonymous, peer_rule};
use crate::check::resolves;
use crate::fence::Fence;
use crate::forwarding::ForwardingTarget;
use crate::{Shutdown, gossip, http, mirror, tls};

/// Index of the snapshot from which all bootstrap members start. Only a majority commits more.
const BASE_INDEX: u64 = 1;

/// A running replica with its ports. The order of the fields is the order in which they are
/// dropped: ports first.
pub(crate) struct Running {
    http: Option<HttpServer>,
    servers: Vec<Server>,
    _gossip: Option<Gossip>,
    mirror: Option<Mirror>,
    replica: Arc<Replica>,
    logger: Logger,
}

impl Running {
    /// Returns the answer of `/healthz`, also if the HTTP port is off.
    pub(crate) fn healthy(&self) -> Result<(), raftgrid_http::Unhealthy> {
        self.replica.healthy()
    }

    /// Transfers leadership, closes the ports and stops the replica.
    pub(crate) fn stop(mut self) {
        self.replica.transfer_leadership(&self.logger);
        for server in &mut self.servers {
            server.cancel_all_calls();
        }
        self.servers.clear();
        drop(self.http.take());
        drop(self.mirror.take());
        self.replica.stop();
    }
}

/// Opens the store and starts the replica and its services.
pub(crate) fn start(
    mut config: StartupConfig,
    logger: &Logger,
    shutdown: Shutdown,
) -> Result<Running> {
    warn_of_unresolved_peers(&config, logger);
    let tls = tls::load(&config, logger)?;
    let (disk, disk_space) = prepare_data_dir(&config, logger)?;
    // Raft has its own I/O thread, so that client calls and bulk data do not delay it.
    let raft_env = raftgrid_rpc::environment_of("raft-io", 1);
    let gossip = gossip::start(&mut config, logger)?;
    let hints = gossip.as_ref().map(gossip::hints);
    let metrics = &config.driver.metrics;
    access::report(&config, logger);
    let booted = open_store(&config, disk, &raft_env, tls.as_ref(), hints.as_ref(), logger)?;
    if tls.is_some() {
        // Only with TLS: gRPC then formats every line of its log, which costs time.
        let refused = handshakes_failed(metrics);
        raftgrid_rpc::core_log::watch(logger.clone(), move || _ = refused.inc());
    }
    let peer_stores = booted.peer_stores.clone();
    let (network, transport) = Network::new(&config, &booted, raft_env, tls, hints, logger);
    let peers = network.peers.clone();
    let replica = run(&config, booted, transport, peers, disk_gauge(disk_space, logger), logger)?;
    network.attach(&config, &replica);
    let cluster_id = network.identity.cluster_id.clone();
    let fenced = network.fence(&config, &replica, peer_stores.clone()).watch(shutdown.clone());
    let superseded = superseded(&config, &replica, peer_stores, shutdown, logger);
    let opened = fenced.and_then(|()| open_ports(&config, network, superseded, &replica, logger));
    let mirrored = opened.and_then(|(servers, http)| {
        let mirror = config
            .mirror
            .as_ref()
            .map(|mirror| mirror::start(mirror, &cluster_id, &replica, metrics, logger));
        Ok((servers, http, mirror.transpose()?))
    });
    match mirrored {
        Ok((servers, http, mirror)) => {
            info!(logger, "replica ready"; "node" => config.membership.node,
                "client_addr" => &config.client_addr, "raft_addr" => &config.raft_addr,
                "cluster" => &cluster_id, "data_dir" => shown(&config.data_dir));
            Ok(Running { http, servers, _gossip: gossip, mirror, replica, logger: logger.clone() })
        }
        Err(error) => {
            // Stop the replica's threads before the process ends, because they use the databases.
            replica.stop();
            Err(error)
        }
    }
}

fn warn_of_unresolved_peers(config: &StartupConfig, logger: &Logger) {
    for member in &config.membership.members {
        if !member.raft_address.is_empty() && !resolves(&member.raft_address) {
            // Its name may return, and the cluster may know a newer address.
            warn!(logger, "the address of a replica in --peers can't be resolved";
                "replica" => member.node_id, "address" => &member.raft_address);
        }
    }
}

fn prepare_data_dir(
    config: &StartupConfig,
    logger: &Logger,
) -> Result<(RocksDisk, DiskSpaceMonitor<RocksDisk>)> {
    anyhow::ensure!(
        !raftgrid_backup_files::is_backup(&config.data_dir),
        "{} is a backup, and no data directory; try: gridctl cluster restore",
        config.data_dir.display()
    );
    // Models, keys and the environments of tasks are for this user only.
    DirBuilder::new().recursive(true).mode(0o700).create(&config.data_dir).with_context(|| {
        format!(
            "failed to create {}; set --data-dir to a writable directory",
            config.data_dir.display()
        )
    })?;
    raftgrid_os::durable::restrict_to_owner(&config.data_dir, logger);
    let disk = RocksDisk::with_cache_bytes(config.cache_bytes as usize);
    let disk_space = DiskSpaceMonitor::with_limits(
        disk.clone(),
        &config.data_dir,
        config.low_water_bytes,
        BALLAST_BYTES,
    );
    // On a full disk, this makes space for the start.
    if let Err(error) = disk_space.check() {
        warn!(logger, "failed to measure free disk space"; "cause" => %error);
    }
    Ok((disk, disk_space))
}

/// What connects a replica to the others. The Raft transport and the ports share it.
struct Network {
    raft_env: Arc<Environment>,
    /// For client calls and bulk data.
    env: Arc<Environment>,
    tls: Option<Arc<Tls>>,
    identity: Identity,
    known_stores: Arc<dyn KnownStores>,
    book: Arc<AddressBook>,
    raft_slot: RaftSlot,
    snapshots: Arc<StoredSnapshots<RocksDisk>>,
    peers: Arc<PeerClients>,
}

impl Network {
    fn new(
        config: &StartupConfig,
        booted: &Booted<RocksDisk>,
        raft_env: Arc<Environment>,
        tls: Option<Arc<Tls>>,
        hints: Option<Hints>,
        logger: &Logger,
    ) -> (Self, PeerTransport) {
        let metrics = &config.driver.metrics;
        let env = raftgrid_rpc::environment("controld");
        let known_stores: Arc<dyn KnownStores> =
            Arc::new(DurableStores::new(booted.peer_stores.clone()));
        let raft_dialer =
            Dialer::new(raft_env.clone(), tls.clone()).with_stores(known_stores.clone());
        let dialer = Dialer::new(env.clone(), tls.clone()).with_stores(known_stores.clone());
        let identity = identity(
            config,
            booted.identity.cluster_id.clone(),
            booted.identity.store_uuid.as_bytes().to_vec(),
        );
        let addresses =
            config.membership.members.iter().map(|row| (row.node_id, row.raft_address.clone()));
        let book = Arc::new(AddressBook::new(addresses).with_hints(hints));
        let raft_slot = RaftSlot::new();
        let snapshots = Arc::new(StoredSnapshots::new(booted.snapshots.clone()));
        let transport = TransportConfig {
            identity: identity.clone(),
            snapshot_bytes_per_second: config.snapshot_bytes_per_second,
            snapshot_timeout: Duration::from_millis(SNAPSHOT_TIMEOUT_MS),
            logger: logger.clone(),
        };
        let transport = PeerTransport::new(
            raft_dialer,
            transport,
            book.clone(),
            raft_slot.clone(),
            snapshots.clone(),
        );
        let transport = transport.with_metrics(metrics);
        let peers = Arc::new(
            PeerClients::new(dialer, identity.clone(), book.clone()).with_metrics(metrics),
        );
        let network =
            Self { raft_env, env, tls, identity, known_stores, book, raft_slot, snapshots, peers };
        (network, transport)
    }

    fn fence(
        &self,
        config: &StartupConfig,
        replica: &Arc<Replica>,
        stores: PeerStores<RocksDisk>,
    ) -> Fence {
        Fence {
            replica: Arc::downgrade(replica),
            identity: self.identity.clone(),
            dialer: Dialer::new(self.env.clone(), self.tls.clone()),
            book: self.book.clone(),
            stores,
            data_dir: config.data_dir.clone(),
        }
    }

    /// Delivers Raft messages to the replica, and follows its list of members.
    fn attach(&self, config: &StartupConfig, replica: &Arc<Replica>) {
        let book = self.book.clone();
        let this = Arc::downgrade(replica);
        let stores = self.known_stores.clone();
        let mut own = config.membership.own_addresses.clone();
        own.set_store_uuid(self.identity.store_uuid.clone());
        // Another program may have the default port.
        own.set_http_url(
            config
                .http
                .as_ref()
                .filter(|port| port.required)
                .and_then(|port| port.url.clone())
                .unwrap_or_default(),
        );
        replica.watch_members(Arc::new(move |members| {
            for row in members {
                book.set(row.node_id, row.raft_address.clone());
                stores.learn(row.node_id, &row.store_uuid);
            }
            if let Some(replica) = this.upgrade() {
                replica.record_self(members, &own);
            }
        }));
        self.raft_slot.set_versions(replica.versions().clone());
        self.raft_slot.fill(Arc::new(replica.handle().clone()));
    }
}

fn identity(config: &StartupConfig, cluster_id: String, store_uuid: Vec<u8>) -> Identity {
    Identity {
        cluster_id,
        node_id: config.membership.node,
        store_uuid,
        client_address: config.membership.advertised_client.clone(),
        raft_address: config.membership.advertised_raft.clone(),
        raft_address_configured: !config.membership.own_addresses.raft_address.is_empty(),
        cluster_version: config.cluster_version,
    }
}

/// Opens the data directory. Before a bootstrap member creates a cluster, it asks the others
/// whether the cluster exists.
fn open_store(
    config: &StartupConfig,
    disk: RocksDisk,
    env: &Arc<Environment>,
    tls: Option<&Arc<Tls>>,
    hints: Option<&Hints>,
    logger: &Logger,
) -> Result<Booted<RocksDisk>> {
    let same_user = peer_rule(config)?;
    let (cluster_id, bootstraps) = match &config.membership.boot {
        BootMode::Bootstrap { cluster_id, .. } => (cluster_id, true),
        BootMode::Join { cluster_id, .. } => (cluster_id, false),
    };
    let mut booted = Store::open_with(
        disk.clone(),
        &config.data_dir,
        config.membership.boot.clone(),
        |store_uuid| {
            let store_uuid = store_uuid.map_or_else(Vec::new, |id| id.as_bytes().to_vec());
            let check = BootstrapCheck {
                env: env.clone(),
                tls: tls.cloned(),
                same_user: same_user.clone(),
                identity: identity(config, cluster_id.clone(), store_uuid),
                listen: config.raft_addr.clone(),
                members: config.membership.peers_to_ask.clone(),
                hints: hints.cloned(),
                wait: config.bootstrap_wait,
                logger: logger.clone(),
            };
            Ok(check.run()?)
        },
    )?;
    if raftgrid_recovery::migrate(&disk, &config.data_dir, &mut booted)? {
        info!(logger, "migrated the data of commit 210795f6");
        drop(booted);
        booted = Store::open(disk, &config.data_dir, config.membership.boot.clone())?;
    }
    if booted.report.created && bootstraps {
        warn!(logger, "created a new cluster, because the data directory was empty";
            "cluster" => cluster_id, "data_dir" => shown(&config.data_dir));
        if config.membership.members.len() == 1 {
            info!(
                logger,
                "before more replicas join, replace --bootstrap in the settings of this one by \
                 --join, --peers and --cluster-id {cluster_id}; then it can't create another \
                 cluster if its disk is missing"
            );
        }
    }
    for name in &booted.report.removed {
        info!(logger, "removed a leftover of an earlier run"; "name" => name);
    }
    Ok(booted)
}

/// Returns what happens when another replica knows an earlier data directory of this one. Then this
/// replica created a second cluster, because its own data were missing. It must end before clients
/// use it. If it has already formed a majority with others, an operator has to decide which data to
/// keep.
fn superseded(
    config: &StartupConfig,
    replica: &Arc<Replica>,
    stores: PeerStores<RocksDisk>,
    shutdown: Shutdown,
    logger: &Logger,
) -> Superseded {
    let replica = Arc::downgrade(replica);
    let logger = logger.clone();
    let dir = shown(&config.data_dir);
    let node = config.membership.node;
    let reported = Mutex::new(BTreeSet::new());
    Arc::new(move |from, store_uuid| {
        let (Some(replica), Ok(store)) = (replica.upgrade(), <[u8; 16]>::try_from(store_uuid))
        else {
            return;
        };
        let status = replica.handle().status();
        if status.conf.voters.len() > 1 && status.commit > BASE_INDEX {
            if reported.lock().insert(from) {
                error!(logger, "another replica has older data of this cluster, and can't take \
                                part; stop it, or stop all others if its data are the ones to \
                                keep"; "replica" => from);
            }
            return;
        }
        if let Err(error) = stores.set(node, store) {
            error!(logger, "failed to mark the data directory as superseded"; "error" => %error);
        }
        // If the channel is full, the process ends already.
        let _ =
            shutdown.try_send(Some(StoreError::Superseded { dir: dir.clone(), node }.to_string()));
    })
}

/// Builds the services of the client API.
fn api_services(
    config: &StartupConfig,
    network: &Network,
    replica: &Arc<Replica>,
    logger: &Logger,
) -> Result<Services> {
    let Network { tls, identity, peers, .. } = network;
    let registry = config.driver.metrics.clone();
    let sampled = replica.clone();
    let certificate = tls.clone();
    let cluster = Arc::new(ReplicaCluster {
        replica: replica.clone(),
        cluster_id: identity.cluster_id.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        metrics: Box::new(move || {
            http::sample(&registry, &sampled, certificate.as_deref());
            registry.clone()
        }),
    });
    let ports = Arc::new(Ports {
        commands: replica.clone(),
        reads: replica.clone(),
        leader: replica.clone(),
        bytes: replica.clone(),
        peers: peers.clone(),
        cluster,
    });
    // Replicas of cluster versions up to 3 kept copies of running logs there. It may not exist.
    let _ = std::fs::remove_dir_all(config.data_dir.join("task-logs"));
    let services = Services::new(
        ApiConfig {
            access: access::open(config, tls.as_ref(), logger)?,
            node_id: config.membership.node,
            logger: logger.clone(),
            metrics: config.driver.metrics.clone(),
            stall_timeout: STALL_TIMEOUT,
            progress_interval: config.progress_interval,
            client_tls: config.access.client_tls,
            raft_tls: tls.is_some(),
            secrets_key: access::secrets_key(config)?,
        },
        ports,
    );
    Ok(services)
}

/// Opens the ports with the services of the replica.
fn open_ports(
    config: &StartupConfig,
    network: Network,
    superseded: Superseded,
    replica: &Arc<Replica>,
    logger: &Logger,
) -> Result<(Vec<Server>, Option<HttpServer>)> {
    let services = api_services(config, &network, replica, logger)?;
    let Network { raft_env, env, tls, identity, known_stores, book, raft_slot, snapshots, .. } =
        network;
    let replaced = ReplacedPeers::default();
    let forwarding = ForwardingTarget {
        api: services.forwarded(),
        proposals: replica.proposals().clone(),
        replica: replica.clone(),
    };
    let service = RaftService::new(identity, known_stores, raft_slot, snapshots, logger.clone());
    // Python agents have no certificate. If the Raft port requires one, they use the client port.
    let mut raft_services = if tls.is_none() {
        services.agents(anonymous(config.access.anonymous, &config.raft_addr)?)
    } else {
        Vec::new()
    };
    let service = service
        .with_metrics(&config.driver.metrics)
        .with_versions(replica.versions().clone())
        .with_book(book);
    let service = service.with_conflicts(superseded, replaced.clone());
    let (service, gate) = service.with_tls(tls.clone()).with_same_user(peer_rule(config)?).build();
    let peer_service =
        PeerService::new(gate, replica.clone(), forwarding, &config.driver.metrics, logger.clone());
    raft_services.extend([service, peer_service.build()]);
    let (raft_server, _) =
        listen_mutual(&raft_env, &config.raft_addr, raft_services, tls.as_ref())?;
    let listen = |address: &str, rule, tls| -> Result<Server> {
        let public = services.public(anonymous(rule, address)?);
        Ok(listen_with(&env, address, public, config.streams_max, BUFFER_BYTES_MAX, tls)?.0)
    };
    let client_tls = tls.as_ref().filter(|_| config.access.client_tls);
    let mut servers = vec![listen(&config.client_addr, config.access.client_rule(), client_tls)?];
    if let Some(address) = &config.access.plain_addr {
        servers.push(listen(address, config.access.anonymous, None)?);
    }
    servers.push(raft_server);
    let http = http::open(config, &env, replica.clone(), services, (tls, replaced), logger)?;
    Ok((servers, http))
}

/// Returns a function that measures the free disk space of the data directory. A ballast file
/// reserves some space for truncation and deletion.
fn disk_gauge(disk: DiskSpaceMonitor<RocksDisk>, logger: &Logger) -> DiskGauge {
    if let Err(error) = disk.keep_ballast() {
        warn!(
            logger,
            "failed to reserve disk space for deletions on a full disk";
            "cause" => %error
        );
    }
    Box::new(move || {
        let space = disk.check()?;
        if !space.low {
            // The warning at the start is enough.
            let _ = disk.keep_ballast();
        }
        Ok((space.free_bytes, space.low))
    })
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

fn run(
    config: &StartupConfig,
    booted: Booted<RocksDisk>,
    transport: PeerTransport,
    peers: Arc<PeerClients>,
    disk_gauge: DiskGauge,
    logger: &Logger,
) -> Result<Arc<Replica>> {
    let replica = ReplicaConfig {
        driver: config.driver.clone(),
        control: config.control.clone(),
        artifacts_dir: config.data_dir.join("blobs"),
        members: config.membership.members.clone(),
        client_address: config.membership.advertised_client.clone(),
        disk_gauge,
        artifacts: config.artifacts,
        cluster_version_max: config.cluster_version,
    };
    let workers = Arc::new(raftgrid_worker_rpc::slices::GrpcSliceClient::default());
    Ok(Replica::start(
        replica,
        booted,
        transport,
        (peers, workers),
        Arc::new(SystemClock::default()),
        logger,
    )?)
}
