//! A peer that is far away.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use raftgrid_raft_driver::Transport;
use raftgrid_tcp_proxy::{Faults, Proxy};

use crate::ground::*;

/// Longer than one wait of a link for its connection.
const HANDSHAKE_DELAY: Duration = Duration::from_secs(1);

/// Delays each new connection, as a long distance does.
struct SlowHandshake;

impl Faults for SlowHandshake {
    fn connect(&self, server: &str) -> std::io::Result<TcpStream> {
        thread::sleep(HANDSHAKE_DELAY);
        TcpStream::connect(server)
    }
}

#[test]
fn a_peer_is_reached_although_its_handshake_takes_a_second() {
    let two = plain_peer(2);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let proxy = Proxy::start(listener, &two.address, |_| SlowHandshake).expect("it starts");
    let (mut transport, _reports) =
        transport(&two.env, "blue", book(2, &proxy.address()), Arc::default());
    let start = Instant::now();
    // The link drops messages until it is connected. Raft sends them again, too.
    while two.raft_calls.recv_timeout(Duration::from_millis(50)).is_err() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "no message arrived");
        transport.send(vec![message(2, b"heartbeat")]);
    }
}
