//! Runs the protocol with one UDP socket, on the thread `gossip`.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgrid_telemetry::{Counter, Gauge, Registry};
use slog::{Logger, info, warn};

use crate::config::{Config, GossipError};
use crate::limits::{
    CLUSTER_POLL_INTERVAL, DATAGRAM_BYTES_MAX, REFUSAL_LOG_INTERVAL, TEXT_BYTES_MAX, TICK,
};
use crate::local_user::is_same_user;
use crate::member::{Member, Replica, Role};
use crate::node::{Node, Refusal};
use crate::wire::is_destination;

/// The replicas that gossip has found. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<Vec<Replica>>>);

impl Directory {
    /// Returns the other replicas that seem to run. Those that started last come first. An id can
    /// occur several times.
    pub fn replicas(&self) -> Vec<Replica> {
        self.0.lock().clone()
    }
}

/// A running member. Dropping it closes its port.
pub struct Gossip {
    directory: Directory,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Gossip {
    /// Opens the port. Doesn't wait for other members.
    pub fn start(
        config: &Config,
        role: Role,
        registry: &Registry,
        logger: &Logger,
    ) -> Result<Self, GossipError> {
        let key = config.checked_key()?;
        check_role(&role)?;
        let listen = match &config.listen {
            Some(listen) => listen.clone(),
            None => {
                SocketAddr::new(route_to(&config.seeds).ok_or(GossipError::NoRoute)?, 0).to_string()
            }
        };
        let failed = |cause: io::Error| GossipError::Listen { address: listen.clone(), cause };
        let socket = UdpSocket::bind(listen.as_str()).map_err(failed)?;
        socket.set_read_timeout(Some(TICK)).map_err(failed)?;
        let address =
            announced_address(socket.local_addr().map_err(failed)?, &role, &config.seeds)?;
        let time = raftgrid_os::clock::unix_time();
        let own = Member { address, generation: time.as_millis() as u64, role };
        let members = |kind| {
            registry.gauge("raftgrid_gossip_members_count", "Other members.", &[("kind", kind)])
        };
        let directory = Directory::default();
        let stop = Arc::new(AtomicBool::new(false));
        let service = Service {
            node: Node::new(own, key, time.as_nanos() as u64),
            socket,
            address,
            config: config.clone(),
            directory: directory.clone(),
            replicas: members("replica"),
            workers: members("worker"),
            refused: registry.counter(
                "raftgrid_gossip_refused_total",
                "Datagrams that were dropped.",
                &[],
            ),
            last_refusal_logged: None,
            logger: logger.clone(),
        };
        let stopped = stop.clone();
        let thread = std::thread::Builder::new()
            .name("gossip".to_owned())
            .spawn(move || service.run(&stopped));
        let thread = Some(thread.map_err(failed)?);
        info!(logger, "gossip started"; "gossip_addr" => %address);
        Ok(Self { directory, stop, thread })
    }

    pub fn directory(&self) -> Directory {
        self.directory.clone()
    }

    /// Waits until the replicas that gossip has found name one cluster. A false id does no harm:
    /// the real cluster then refuses a joining replica, which has no data and no vote.
    pub fn wait_for_cluster_id(&self, logger: &Logger) -> String {
        info!(logger, "waiting until gossip finds the cluster to join");
        let mut warned = false;
        loop {
            std::thread::sleep(CLUSTER_POLL_INTERVAL);
            let ids = self.directory.replicas().into_iter().map(|replica| replica.cluster_id);
            let mut ids: BTreeSet<String> = ids.filter(|id| !id.is_empty()).collect();
            if ids.len() > 1 {
                if !std::mem::replace(&mut warned, true) {
                    warn!(
                        logger,
                        "gossip has found several clusters; choose one with --cluster-id";
                        "clusters" => ?ids
                    );
                }
            } else if let Some(id) = ids.pop_first() {
                return id;
            }
        }
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            // A panic was already reported by its thread.
            let _ = thread.join();
        }
    }
}

/// Fails if other members would refuse the announcement.
fn check_role(role: &Role) -> Result<(), GossipError> {
    let Role::Replica(own) = role else { return Ok(()) };
    let texts = [&own.raft_address, &own.client_address, &own.cluster_id];
    if let Some(text) = texts.into_iter().find(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(GossipError::TooLong(text.clone()));
    }
    match [&own.raft_address, &own.client_address].into_iter().find(|text| !is_destination(text)) {
        Some(text) => Err(GossipError::Address(text.clone())),
        None => Ok(()),
    }
}

fn resolve(addresses: &[String]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten().collect()
}

/// Returns the address of the interface that leads to the seeds. Sends nothing.
fn route_to(seeds: &[String]) -> Option<IpAddr> {
    let mut seeds = resolve(seeds);
    // `localhost` has both kinds of address, and replicas listen on IPv4 by default.
    seeds.sort_by_key(SocketAddr::is_ipv6);
    seeds.into_iter().find_map(|seed| {
        let any = if seed.is_ipv4() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED)
        } else {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED)
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(seed).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

/// Returns where other members reach a socket that is bound to `bound`.
fn announced_address(
    bound: SocketAddr,
    role: &Role,
    seeds: &[String],
) -> Result<SocketAddr, GossipError> {
    if !bound.ip().is_unspecified() {
        return Ok(bound);
    }
    let of_raft = match role {
        Role::Replica(own) => resolve(std::slice::from_ref(&own.raft_address)),
        Role::Worker => Vec::new(),
    };
    let ip = of_raft
        .iter()
        .map(SocketAddr::ip)
        .find(|ip| !ip.is_unspecified() && (ip.is_ipv4() || bound.is_ipv6()));
    Ok(SocketAddr::new(ip.or_else(|| route_to(seeds)).ok_or(GossipError::NoRoute)?, bound.port()))
}

struct Service {
    node: Node,
    socket: UdpSocket,
    /// The address that this member announces.
    address: SocketAddr,
    config: Config,
    directory: Directory,
    replicas: Gauge,
    workers: Gauge,
    refused: Counter,
    last_refusal_logged: Option<Instant>,
    logger: Logger,
}

impl Service {
    fn run(mut self, stop: &AtomicBool) {
        let started = Instant::now();
        let mut next_tick = Duration::ZERO;
        // A longer datagram is cut, and then has a wrong signature.
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        while !stop.load(Ordering::SeqCst) {
            let now = started.elapsed();
            if now >= next_tick {
                next_tick = now + TICK;
                self.tick(now);
            }
            for (to, datagram) in self.node.take_datagrams() {
                // The protocol expects that datagrams get lost.
                let _ = self.socket.send_to(&datagram, to);
            }
            if let Ok((length, from)) = self.socket.recv_from(&mut buffer) {
                self.receive(started.elapsed(), from, &buffer[..length]);
            }
        }
    }

    fn tick(&mut self, now: Duration) {
        let seeds = &self.config.seeds;
        let own = self.address;
        self.node.tick(now, || {
            resolve(seeds).into_iter().filter(|seed| seed.is_ipv4() == own.is_ipv4()).collect()
        });
        let replicas = self.node.replicas();
        self.replicas.set(replicas.len() as f64);
        self.workers.set(self.node.workers() as f64);
        *self.directory.0.lock() = replicas;
    }

    fn receive(&mut self, now: Duration, from: SocketAddr, datagram: &[u8]) {
        let is_admitted = self.config.key_file.is_some() || is_same_user(from);
        let received =
            if is_admitted { self.node.receive(now, datagram) } else { Err(Refusal::OtherUser) };
        let Err(refusal) = received else { return };
        self.refused.inc();
        if self.last_refusal_logged.is_none_or(|last| last.elapsed() >= REFUSAL_LOG_INTERVAL) {
            self.last_refusal_logged = Some(Instant::now());
            warn!(self.logger, "gossip dropped a datagram"; "from" => %from, "reason" => %refusal);
        }
    }
}
