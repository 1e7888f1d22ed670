//! Accepts connections, and forwards each direction on its own thread.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const CHUNK_BYTES: usize = 64 * 1024;
/// How fast a connection notices that its faults have changed.
const POLL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client to the server.
    Up,
    Down,
}

/// What the proxy does with the data of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Forwarding {
    /// Forwards it at once.
    #[default]
    Pass,
    /// Holds it. It arrives when the fault ends, as with a real network.
    Hold,
    /// Delays each chunk by this many milliseconds.
    Slow(u64),
}

/// The faults of one connection. By default, it has none.
pub trait Faults: Sync {
    /// Opens the connection to the server.
    fn connect(&self, server: &str) -> io::Result<TcpStream> {
        TcpStream::connect(server)
    }

    /// True ends the connection.
    fn is_cut(&self) -> bool {
        false
    }

    fn forwarding(&self, _: Direction) -> Forwarding {
        Forwarding::Pass
    }

    /// The connection ends after this many bytes. The proxy asks only once.
    fn bytes_max(&self, _: Direction) -> u64 {
        u64::MAX
    }

    fn on_forwarded(&self, _: Direction, _bytes: u64) {}
}

/// Dropping it closes its port and its connections.
pub struct Proxy {
    address: SocketAddr,
    closing: Arc<AtomicBool>,
}

impl Proxy {
    /// Forwards the connections of `listener` to `server`. `faults_of` gets each client's socket.
    pub fn start<F: Faults>(
        listener: TcpListener,
        server: &str,
        faults_of: impl Fn(&TcpStream) -> F + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let proxy = Self { address: listener.local_addr()?, closing: Arc::default() };
        let closing = proxy.closing.clone();
        let server = server.to_owned();
        thread::Builder::new().name("proxy".to_owned()).spawn(move || {
            accept(&listener, &closing, &|client| {
                Connection { faults: &faults_of(&client), closing: &closing }.run(&client, &server);
            });
        })?;
        Ok(proxy)
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.closing.store(true, Ordering::SeqCst);
        // Wake the thread that waits for connections.
        let _ = TcpStream::connect(self.address);
    }
}

fn accept(listener: &TcpListener, closing: &AtomicBool, serve: &(dyn Fn(TcpStream) + Sync)) {
    let clients = listener.incoming().take_while(|_| !closing.load(Ordering::SeqCst));
    thread::scope(|scope| {
        for client in clients.flatten() {
            // If no thread can be started, the connection is refused by dropping it.
            let _ = thread::Builder::new().spawn_scoped(scope, move || serve(client));
        }
    });
}

struct Connection<'a> {
    faults: &'a dyn Faults,
    closing: &'a AtomicBool,
}

impl Connection<'_> {
    fn run(&self, client: &TcpStream, server: &str) {
        if !self.is_open() {
            return;
        }
        let Ok(server) = self.faults.connect(server) else { return };
        thread::scope(|scope| {
            scope.spawn(|| self.forward(Direction::Down, &server, client));
            self.forward(Direction::Up, client, &server);
        });
    }

    fn is_open(&self) -> bool {
        !self.closing.load(Ordering::SeqCst) && !self.faults.is_cut()
    }

    /// Returns whether the connection is still open.
    fn wait_while_held(&self, direction: Direction) -> bool {
        while self.is_open() && self.faults.forwarding(direction) == Forwarding::Hold {
            thread::sleep(POLL);
        }
        self.is_open()
    }

    fn forward(&self, direction: Direction, from: &TcpStream, mut to: &TcpStream) {
        let _ = to.set_nodelay(true);
        let _ = from.set_read_timeout(Some(POLL));
        let mut source = from.take(self.faults.bytes_max(direction));
        let mut chunk = vec![0; CHUNK_BYTES];
        while self.wait_while_held(direction) {
            let count = match source.read(&mut chunk).map_err(|error| error.kind()) {
                Err(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {
                    continue;
                }
                Ok(0) | Err(_) => break,
                Ok(count) => count,
            };
            if let Forwarding::Slow(ms) = self.faults.forwarding(direction) {
                thread::sleep(Duration::from_millis(ms));
            }
            if !self.wait_while_held(direction) || to.write_all(&chunk[..count]).is_err() {
                break;
            }
            self.faults.on_forwarded(direction, count as u64);
        }
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }
}
