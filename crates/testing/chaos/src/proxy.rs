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
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;

use crate::limits::{PROXY_CHUNK_BYTES, PROXY_POLL};

/// What the proxy does with the data of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Forwarding {
    /// Forwards it at once.
    #[default]
    Pass,
    /// Holds it until the rule changes.
    Hold,
    /// Delays each chunk by this many milliseconds.
    Slow(u64),
}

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

struct Shared {
    rules: Mutex<BTreeMap<(usize, usize), Rule>>,
    /// Number of requested resets for each pair. A connection ends when its pair's number changes.
    resets: Mutex<BTreeMap<(usize, usize), u64>>,
    owner: Mutex<Option<Owner>>,
    closing: AtomicBool,
    connections: AtomicU64,
    unidentified: AtomicU64,
}

/// The proxies of a cluster. Dropping this value stops them.
pub struct Proxies {
    shared: Arc<Shared>,
    addresses: Vec<String>,
}

impl Proxies {
    /// Starts a proxy in front of each target address.
    pub fn start(targets: &[String]) -> Result<Self> {
        let shared = Arc::new(Shared {
            rules: Mutex::default(),
            resets: Mutex::default(),
            owner: Mutex::default(),
            closing: AtomicBool::new(false),
            connections: AtomicU64::new(0),
            unidentified: AtomicU64::new(0),
        });
        let ports = crate::cluster::free_ports(targets.len())?;
        let mut addresses = Vec::new();
        for (to, (target, port)) in targets.iter().zip(ports).enumerate() {
            let listener =
                TcpListener::bind(("127.0.0.1", port)).context("failed to open a proxy's port")?;
            addresses.push(format!("127.0.0.1:{port}"));
            let shared = shared.clone();
            let target = target.clone();
            std::thread::Builder::new()
                .name(format!("proxy-{}", to + 1))
                .spawn(move || accept(&shared, &listener, to, &target))
                .context("failed to start a proxy's thread")?;
        }
        Ok(Self { shared, addresses })
    }

    /// Returns the addresses of the proxies, in the order of the targets.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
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

impl Drop for Proxies {
    fn drop(&mut self) {
        self.shared.closing.store(true, Ordering::Relaxed);
        // Wake the threads that wait for connections. Each of them ends after the next one.
        for address in &self.addresses {
            let _ = TcpStream::connect(address);
        }
    }
}

impl Shared {
    fn rule(&self, (from, to): Pair) -> Rule {
        from.and_then(|from| self.rules.lock().get(&(from, to)).copied()).unwrap_or_default()
    }

    fn resets(&self, (from, to): Pair) -> u64 {
        from.and_then(|from| self.resets.lock().get(&(from, to)).copied()).unwrap_or_default()
    }

    fn closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }
}

fn accept(shared: &Arc<Shared>, listener: &TcpListener, to: usize, target: &str) {
    for stream in listener.incoming() {
        if shared.closing() {
            return;
        }
        let Ok(stream) = stream else { continue };
        let shared = shared.clone();
        let target = target.to_owned();
        // If no thread can be started, the connection is refused by dropping it.
        let _ = std::thread::Builder::new()
            .name("proxy-link".to_owned())
            .spawn(move || forward(&shared, stream, to, &target));
    }
}

/// Forwards both directions of a connection.
fn forward(shared: &Arc<Shared>, client: TcpStream, to: usize, target: &str) {
    shared.connections.fetch_add(1, Ordering::Relaxed);
    let pair = (identify_client(shared, &client), to);
    if pair.0.is_none() {
        shared.unidentified.fetch_add(1, Ordering::Relaxed);
    }
    if shared.rule(pair).cut {
        return;
    }
    let Ok(server) = TcpStream::connect(target) else { return };
    let (Ok(back_from), Ok(back_to)) = (server.try_clone(), client.try_clone()) else { return };
    let resets = shared.resets(pair);
    let other = shared.clone();
    let _ = std::thread::Builder::new().name("proxy-back".to_owned()).spawn(move || {
        forward_one_way(&other, pair, resets, |rule| rule.down, back_from, back_to);
    });
    forward_one_way(shared, pair, resets, |rule| rule.up, client, server);
}

/// Forwards one direction until the connection ends, is cut or is reset.
fn forward_one_way(
    shared: &Shared,
    pair: Pair,
    resets: u64,
    forwarding: fn(&Rule) -> Forwarding,
    mut from: TcpStream,
    mut to: TcpStream,
) {
    let _ = from.set_nodelay(true);
    let _ = to.set_nodelay(true);
    let _ = from.set_read_timeout(Some(PROXY_POLL));
    let mut chunk = vec![0; PROXY_CHUNK_BYTES];
    let alive = || !shared.closing() && !shared.rule(pair).cut && shared.resets(pair) == resets;
    while alive() {
        if forwarding(&shared.rule(pair)) == Forwarding::Hold {
            std::thread::sleep(PROXY_POLL);
            continue;
        }
        let count = match from.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                continue;
            }
            Err(_) => break,
        };
        if let Forwarding::Slow(ms) = forwarding(&shared.rule(pair)) {
            std::thread::sleep(Duration::from_millis(ms));
        }
        while alive() && forwarding(&shared.rule(pair)) == Forwarding::Hold {
            std::thread::sleep(PROXY_POLL);
        }
        if !alive() || to.write_all(&chunk[..count]).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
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
