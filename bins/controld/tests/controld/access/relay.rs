//! A TCP proxy that can hold bytes back. The test makes its outgoing connections.
//!
//! Unlike `raftgrid_tcp_proxy`, it never shuts a socket down for writing. So a test can reset a
//! connection, and use its source port again at once.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{park_timeout, spawn};
use std::time::Duration;

pub struct Relay {
    pub address: String,
    paused: Arc<AtomicBool>,
}

impl Relay {
    /// Calls `connect` for each client.
    pub fn start(mut connect: impl FnMut() -> Option<TcpStream> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let relay = Self {
            address: listener.local_addr().expect("bound").to_string(),
            paused: Arc::default(),
        };
        let paused = relay.paused.clone();
        spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Some(server) = connect() else { continue };
                let client = Arc::new(client);
                let server = Arc::new(server);
                for (from, to) in [(client.clone(), server.clone()), (server, client)] {
                    let paused = paused.clone();
                    spawn(move || pass(&from, &to, &paused));
                }
            }
        });
        relay
    }

    pub fn pause(&self, paused: bool) {
        self.paused.store(paused, Ordering::SeqCst);
    }
}

fn pass(mut from: &TcpStream, mut to: &TcpStream, paused: &AtomicBool) {
    let _ = to.set_nodelay(true);
    let mut buffer = [0; 16 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        while paused.load(Ordering::SeqCst) {
            park_timeout(Duration::from_millis(10));
        }
        if to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    // This ends the thread of the other direction, which closes both sockets.
    let _ = to.shutdown(Shutdown::Read);
}
