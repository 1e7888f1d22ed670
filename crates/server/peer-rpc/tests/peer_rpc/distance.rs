//! A peer that is far away.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use raftgrid_raft_driver::Transport;

use crate::ground::*;

/// Longer than one wait of a link for its connection.
const HANDSHAKE_DELAY: Duration = Duration::from_secs(1);

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    let _ = std::io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Both);
}

/// Returns the address of a proxy that forwards each connection to `target` after a delay.
fn slow_proxy(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        while let Ok((near, _)) = listener.accept() {
            let Ok(far) = TcpStream::connect(&target) else { return };
            thread::spawn(move || {
                thread::sleep(HANDSHAKE_DELAY);
                thread::scope(|scope| {
                    scope.spawn(|| forward(&near, &far));
                    forward(&far, &near);
                });
            });
        }
    });
    address
}

#[test]
fn a_peer_is_reached_although_its_handshake_takes_a_second() {
    let two = plain_peer(2);
    let proxy = slow_proxy(two.address.clone());
    let (mut transport, _reports) = transport(&two.env, "blue", book(2, &proxy), Arc::default());
    let start = Instant::now();
    // The link drops messages until it is connected. Raft sends them again, too.
    while two.raft_calls.recv_timeout(Duration::from_millis(50)).is_err() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "no message arrived");
        transport.send(vec![message(2, b"heartbeat")]);
    }
}
