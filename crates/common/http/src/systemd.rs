//! Reports the answer of `/healthz` to systemd, as sd_notify(3) describes.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use raftgrid_base::Unhealthy;

/// The connection to systemd, for units with `Type=notify` and `WatchdogSec`.
pub struct Systemd {
    /// `None` if no supervisor listens.
    socket: Option<(UnixDatagram, SocketAddr)>,
    next_report: Instant,
}

impl Systemd {
    /// Shortest time between two reports.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    /// Uses the socket that `NOTIFY_SOCKET` names. Without that variable, reports do nothing.
    pub fn from_environment() -> io::Result<Self> {
        Self::new(&std::env::var_os("NOTIFY_SOCKET").unwrap_or_default())
    }

    fn new(name: &std::ffi::OsStr) -> io::Result<Self> {
        let address = match name.as_bytes() {
            [] => return Ok(Self { socket: None, next_report: Instant::now() }),
            [b'@', rest @ ..] => SocketAddr::from_abstract_name(rest)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket: Some((socket, address)), next_report: Instant::now() })
    }

    /// Reports that the process has started and is alive, or else shows the reason in
    /// `systemctl status` and lets the watchdog run out. Never blocks.
    pub fn report(&mut self, health: Result<(), Unhealthy>) {
        let now = Instant::now();
        let Some((socket, address)) = self.socket.as_ref().filter(|_| now >= self.next_report)
        else {
            return;
        };
        self.next_report = now + Self::INTERVAL;
        let message = match health {
            Ok(()) => "READY=1\nWATCHDOG=1\nSTATUS=".to_owned(),
            Err(reason) => format!("STATUS={reason}"),
        };
        // Each report is complete, so the next one replaces a lost one.
        let _ = socket.send_to_addr(message.as_bytes(), address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_healthy_process_resets_the_watchdog() {
        let name = format!("raftgrid-test-{}", std::process::id());
        let listener =
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        listener.set_nonblocking(true).unwrap();
        let reported = |health: Result<(), Unhealthy>| {
            Systemd::new(format!("@{name}").as_ref()).unwrap().report(health);
            let mut buffer = [0; 100];
            let length = listener.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        assert_eq!(reported(Ok(())), "READY=1\nWATCHDOG=1\nSTATUS=");
        assert_eq!(reported(Err(Unhealthy("it hangs".to_owned()))), "STATUS=it hangs");
    }
}
