//! Probes the neighbors of this node in its gangs, and answers their probes.
//!
//! A probe is a TCP connection without data. The kernel accepts it even if the worker gets no
//! processor time, and the loss of one doesn't delay the next. The heartbeats name the silent
//! neighbors, and the leader decides.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_base::FailureDetector;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::limits::{NEIGHBORS_MAX, SILENCE_MS_MIN};
use raftgrid_proto::v1::Neighbor;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with, sockopt};

use crate::limits::{OPEN_PROBES_MAX, PROBE_INTERVAL_MS, UNANSWERED_PROBES_MIN};

/// A host and a port.
type Address = (String, u16);

/// It opens its port and starts its thread with its first neighbors.
pub(crate) struct Witness {
    /// At which the other members of a gang reach this machine.
    host: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// 0 until it has a port.
    port: u16,
    /// By node id.
    neighbors: BTreeMap<String, Address>,
    silent: Vec<String>,
}

impl Witness {
    pub(crate) fn new(host: String) -> Self {
        Self { host, state: Arc::default() }
    }

    /// Returns its port or 0, and the ids of the silent neighbors.
    pub(crate) fn report(&self) -> (u16, Vec<String>) {
        let state = self.state.lock();
        (state.port, state.silent.clone())
    }

    /// Replaces the neighbors. A new leader doesn't know the port of a lost one, so that stays.
    pub(crate) fn watch(&self, neighbors: &[Neighbor]) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut known = std::mem::take(&mut state.neighbors);
        for Neighbor { node_id, host, probe_port, .. } in neighbors.iter().take(NEIGHBORS_MAX) {
            let port = u16::try_from(*probe_port).ok().filter(|port| *port != 0);
            let address = port.map(|port| (host.clone(), port)).or_else(|| known.remove(node_id));
            state.neighbors.extend(address.map(|address| (node_id.clone(), address)));
        }
        if state.port == 0 && !neighbors.is_empty() {
            // Behind NAT, the machine has no interface with its public address.
            let listener = TcpListener::bind((self.host.as_str(), 0))
                .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
            listener.set_nonblocking(true)?;
            let port = listener.local_addr()?.port();
            let shared = Arc::downgrade(&self.state);
            let thread = std::thread::Builder::new().name("witness".to_owned());
            thread.spawn(move || run(&listener, &shared))?;
            state.port = port;
        }
        Ok(())
    }
}

/// Ends with the `Witness`.
fn run(listener: &TcpListener, shared: &Weak<Mutex<State>>) {
    let mut targets = BTreeMap::<(String, Address), Target>::new();
    while let Some(state) = shared.upgrade() {
        let neighbors = state.lock().neighbors.clone();
        targets.retain(|(node_id, address), _| neighbors.get(node_id) == Some(address));
        for neighbor in neighbors {
            targets.entry(neighbor).or_insert_with_key(|(_, address)| Target::new(address)).probe();
        }
        let until_ms = boottime_ms() + PROBE_INTERVAL_MS;
        while let Some(left_ms @ 1..) = until_ms.checked_sub(boottime_ms()) {
            collect_answers(&mut targets, left_ms);
        }
        listener
            .incoming()
            .map_while(Result::ok)
            .take(NEIGHBORS_MAX * OPEN_PROBES_MAX)
            .for_each(drop);
        let silent = targets.iter().filter(|(_, target)| target.is_silent());
        state.lock().silent = silent.map(|((node_id, _), _)| node_id.clone()).collect();
    }
}

/// Waits until probes end, for at most this time.
fn collect_answers<K>(targets: &mut BTreeMap<K, Target>, time_ms: u64) {
    let open = targets.values().flat_map(|target| &target.open);
    let mut polled = Vec::from_iter(open.map(|(socket, _)| PollFd::new(socket, PollFlags::OUT)));
    let timeout = Timespec::try_from(Duration::from_millis(time_ms)).unwrap_or_default();
    // After an error, no probe has ended, and the caller waits again.
    let _ = poll(&mut polled, Some(&timeout));
    let mut ends = Vec::from_iter(polled.iter().map(|it| !it.revents().is_empty())).into_iter();
    targets.values_mut().for_each(|target| target.take_answers(&mut ends));
}

struct Target {
    /// `None` if its name is unknown. Then it never answers, and is never silent.
    address: Option<SocketAddr>,
    detector: FailureDetector,
    /// With the times at which they were sent, the oldest first.
    open: VecDeque<(OwnedFd, u64)>,
    /// Probes since the last answer.
    unanswered: u32,
}

impl Target {
    fn new(address: &Address) -> Self {
        let found = address.to_socket_addrs().into_iter().flatten();
        Self {
            address: found.min_by_key(SocketAddr::is_ipv6),
            detector: FailureDetector::new(PROBE_INTERVAL_MS, SILENCE_MS_MIN),
            open: VecDeque::new(),
            unanswered: 0,
        }
    }

    fn probe(&mut self) {
        let Some(address) = self.address else { return };
        // Without a socket, it learns nothing of the neighbor.
        let Ok(socket) = new_socket(address) else { return };
        self.unanswered = self.unanswered.saturating_add(1);
        if matches!(connect(&socket, &address), Ok(()) | Err(rustix::io::Errno::INPROGRESS)) {
            self.open.push_back((socket, boottime_ms()));
        }
        if self.open.len() > OPEN_PROBES_MAX {
            self.open.pop_front();
        }
    }

    /// `ends` says for each open probe whether it has ended.
    fn take_answers(&mut self, ends: &mut impl Iterator<Item = bool>) {
        for ((socket, sent_ms), has_ended) in std::mem::take(&mut self.open).into_iter().zip(ends) {
            if !has_ended {
                self.open.push_back((socket, sent_ms));
            } else if sockopt::socket_error(&socket) == Ok(Ok(())) {
                self.detector.hear(boottime_ms(), boottime_ms() - sent_ms);
                self.unanswered = 0;
                // The older ones are lost. The kernel would send them again, as if they were slow.
                self.open.clear();
            }
        }
    }

    /// If this thread itself was stopped, it has sent too few probes for a verdict.
    fn is_silent(&self) -> bool {
        self.unanswered >= UNANSWERED_PROBES_MIN && self.detector.is_silent(boottime_ms())
    }
}

fn new_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(
        family,
        SocketType::STREAM,
        SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
        None,
    )?;
    // It ends with a reset, which leaves no port in TIME_WAIT.
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn neighbor(node_id: &str, port: u16) -> Neighbor {
        let host = Ipv4Addr::LOCALHOST.to_string();
        Neighbor {
            node_id: node_id.to_owned(),
            host,
            probe_port: port.into(),
            ..Neighbor::default()
        }
    }

    #[test]
    fn only_a_neighbor_that_has_answered_becomes_silent() {
        let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = |listener: &TcpListener| listener.local_addr().expect("it is bound").port();
        let lost = bind();
        // It accepts nothing, like a worker without processor time.
        let starved = bind();
        // A socket that doesn't listen refuses all connections.
        let hidden = new_socket((Ipv4Addr::LOCALHOST, 0).into()).expect("a socket");
        rustix::net::bind(&hidden, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a port");
        let hidden = TcpListener::from(hidden);
        let witness = Witness::new(Ipv4Addr::LOCALHOST.to_string());
        let all = [("lost", &lost), ("starved", &starved), ("hidden", &hidden)];
        witness.watch(&all.map(|(id, it)| neighbor(id, port(it)))).expect("a port");
        for _ in 0..2 {
            drop(lost.accept());
        }
        witness.watch(&all.map(|(id, _)| neighbor(id, 0))).expect("a port");
        drop(lost);
        while witness.report().1.is_empty() {
            std::thread::sleep(Duration::from_millis(20));
        }
        assert_eq!(witness.report().1, ["lost"]);
    }
}
