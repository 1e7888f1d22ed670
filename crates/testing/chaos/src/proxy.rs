//! A TCP proxy in front of each replica's Raft port. It applies a rule to each ordered pair of
//! replicas.
//!
//! All replicas use the addresses of the proxies. The member table is replicated, so an address
//! must mean the same for every replica.
//!
//! The proxy identifies the replica that opened a connection through `/proc`: it looks for the
//! process that owns the other end. A replica opens a connection to each peer, for the Raft
//! messages and calls that it sends to it. So the rule for (A, B) applies to what A requests from
//! B. `up` is the direction from A to B, and `down` contains B's answers. Data that is held arrives
//! when the rule ends, as with a real network.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use raftgrid_tcp_proxy::{Direction, Faults, Forwarding, Proxy};

/// The rule for the connections from one replica to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Rule {
    /// Resets existing connections and refuses new ones.
    pub cut: bool,
    /// For data from the replica that opened the connection.
    pub up: Forwarding,
    /// For data to the replica that opened the connection.
    pub down: Forwarding,
}

/// Indices of the replicas (from, to). `from` is `None` if the proxy couldn't identify the replica.
type Pair = (Option<usize>, usize);
/// Returns the index of the replica that owns the socket with this inode.
type Owner = Box<dyn Fn(u64) -> Option<usize> + Send + Sync>;

#[derive(Default)]
struct Shared {
    rules: Mutex<BTreeMap<(usize, usize), Rule>>,
    /// Number of requested resets for each pair. A connection ends when its pair's number changes.
    resets: Mutex<BTreeMap<(usize, usize), u64>>,
    owner: Mutex<Option<Owner>>,
    connections: AtomicU64,
    unidentified: AtomicU64,
}

/// The proxies of a cluster. Dropping this value stops them.
pub struct Proxies {
    shared: Arc<Shared>,
    proxies: Vec<Proxy>,
}

impl Proxies {
    /// Starts a proxy in front of each target address.
    pub fn start(targets: &[String]) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let ports = crate::cluster::free_ports(targets.len())?;
        let mut proxies = Vec::new();
        for (to, (target, port)) in targets.iter().zip(ports).enumerate() {
            let listener =
                TcpListener::bind(("127.0.0.1", port)).context("failed to open a proxy's port")?;
            let shared = shared.clone();
            let proxy =
                Proxy::start(listener, target, move |client| Link::new(&shared, client, to));
            proxies.push(proxy.context("failed to start a proxy")?);
        }
        Ok(Self { shared, proxies })
    }

    /// Returns the addresses of the proxies, in the order of the targets.
    pub fn addresses(&self) -> Vec<String> {
        self.proxies.iter().map(Proxy::address).collect()
    }

    /// Sets the function that identifies the replica that owns a socket.
    pub fn set_owner_lookup(&self, owner: Owner) {
        *self.shared.owner.lock() = Some(owner);
    }

    /// Sets the rule for connections from one replica to another.
    pub fn set(&self, from: usize, to: usize, rule: Rule) {
        self.shared.rules.lock().insert((from, to), rule);
    }

    /// Resets the current connections from one replica to another.
    pub fn reset(&self, from: usize, to: usize) {
        *self.shared.resets.lock().entry((from, to)).or_default() += 1;
    }

    /// Removes all rules.
    pub fn heal(&self) {
        self.shared.rules.lock().clear();
    }

    /// Returns the number of connections so far, and how many of them couldn't be identified. Rules
    /// don't apply to the latter.
    pub fn counts(&self) -> (u64, u64) {
        (
            self.shared.connections.load(Ordering::Relaxed),
            self.shared.unidentified.load(Ordering::Relaxed),
        )
    }
}

impl Shared {
    fn rule(&self, (from, to): Pair) -> Rule {
        from.and_then(|from| self.rules.lock().get(&(from, to)).copied()).unwrap_or_default()
    }

    fn resets(&self, (from, to): Pair) -> u64 {
        from.and_then(|from| self.resets.lock().get(&(from, to)).copied()).unwrap_or_default()
    }
}

/// One connection between two replicas.
struct Link {
    shared: Arc<Shared>,
    pair: Pair,
    resets_at_start: u64,
}

impl Link {
    fn new(shared: &Arc<Shared>, client: &TcpStream, to: usize) -> Self {
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let from = identify_client(shared, client);
        if from.is_none() {
            shared.unidentified.fetch_add(1, Ordering::Relaxed);
        }
        let pair = (from, to);
        Self { shared: shared.clone(), pair, resets_at_start: shared.resets(pair) }
    }
}

impl Faults for Link {
    fn is_cut(&self) -> bool {
        let was_reset = self.shared.resets(self.pair) != self.resets_at_start;
        was_reset || self.shared.rule(self.pair).cut
    }

    fn forwarding(&self, direction: Direction) -> Forwarding {
        let rule = self.shared.rule(self.pair);
        match direction {
            Direction::Up => rule.up,
            Direction::Down => rule.down,
        }
    }
}

/// Returns the index of the replica that opened the connection.
fn identify_client(shared: &Shared, stream: &TcpStream) -> Option<usize> {
    let theirs = stream.peer_addr().ok()?;
    let ours = stream.local_addr().ok()?;
    // Sockets for both IPv4 and IPv6 are only in the second table.
    let inode = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .find_map(|table| inode_of(&std::fs::read_to_string(table).ok()?, theirs, ours))?;
    shared.owner.lock().as_ref().and_then(|owner| owner(inode))
}

/// Returns the inode of the socket from `local` to `remote`. `table` is the content of
/// `/proc/net/tcp` or `/proc/net/tcp6`.
fn inode_of(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let port = |word: &str| u16::from_str_radix(word.rsplit_once(':')?.1, 16).ok();
    table.lines().skip(1).find_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let from = port(words.next()?)?;
        let to = port(words.next()?)?;
        // The columns are: local, remote, state, queues, timer, retransmits, uid, timeout, inode.
        (from == local.port() && to == remote.port()).then(|| words.nth(6)?.parse().ok()).flatten()
    })
}

/// Returns whether a process has the socket with this inode open.
pub fn has_socket(pid: u32, inode: u64) -> bool {
    let wanted = format!("socket:[{inode}]");
    let Ok(entries) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    entries.flatten().any(|entry| {
        std::fs::read_link(entry.path()).is_ok_and(|link| link.as_os_str() == &*wanted)
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::time::Duration;

    use super::*;

    fn echo() -> (String, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (listener.local_addr().unwrap().to_string(), listener)
    }

    #[test]
    fn the_client_is_identified_and_held_data_arrives_late() {
        let (address, listener) = echo();
        let proxies = Proxies::start(&[address]).unwrap();
        // This process acts as replica 1, which connects to replica 0.
        let pid = std::process::id();
        proxies.set_owner_lookup(Box::new(move |inode| has_socket(pid, inode).then_some(1)));
        proxies.set(1, 0, Rule { up: Forwarding::Hold, ..Rule::default() });
        let mut client = TcpStream::connect(&proxies.addresses()[0]).unwrap();
        let (mut served, _) = listener.accept().unwrap();
        client.write_all(b"late").unwrap();
        // The other direction isn't held.
        served.write_all(b"now").unwrap();
        let mut got = [0; 3];
        client.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"now");
        served.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let mut late = [0; 4];
        assert!(served.read(&mut late).is_err(), "the data must be held");
        proxies.heal();
        served.set_read_timeout(None).unwrap();
        served.read_exact(&mut late).unwrap();
        assert_eq!(&late, b"late");
        assert_eq!(proxies.counts(), (1, 0));
        // A cut also ends existing connections.
        proxies.set(1, 0, Rule { cut: true, ..Rule::default() });
        assert!(matches!(client.read(&mut got), Ok(0) | Err(_)));
    }

    #[test]
    fn the_kernel_table_is_parsed() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when \
                     retrnsmt   uid  timeout inode\n   0: 0100007F:2EE0 0100007F:C350 01 \
                     00000000:00000000 00:00000000 00000000  1000        0 4711 1 0 20 4 30 10 \
                     -1\n";
        let local = "127.0.0.1:12000".parse().unwrap();
        let remote = "127.0.0.1:50000".parse().unwrap();
        assert_eq!(inode_of(table, local, remote), Some(4711));
        assert_eq!(inode_of(table, remote, local), None);
    }
}
