//! Free loopback ports for a dev cluster.
//!
//! They are outside the range from which the kernel takes ports for outgoing connections.
//! Otherwise, while a replica is down, an outgoing connection of another process could take its
//! port.
//!
//! For the same reason, the processes of a user take the ports in turn. A small file has the next
//! port. So a new cluster doesn't get the port of a replica that is down, or has not started yet.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::OFlags;
use rustix::process::geteuid;

use raftgrid_terminal::failure::{Failure, Result};

const LOWEST: u16 = 15_000;
/// Below the kernel's usual range; used if the range can't be read.
const HIGHEST: u16 = 32_767;
/// The default HTTP ports of `controld` and `workerd`. A worker of the same cluster would take its
/// port first.
const DEFAULTS: [u16; 2] = [30_051, 30_052];

/// First and last port to choose from, outside of `ephemeral`, the kernel's range for outgoing
/// connections.
fn range(ephemeral: Option<(u16, u16)>) -> (u16, u16) {
    match ephemeral {
        Some((low, _)) if low > LOWEST + 1_000 => (LOWEST, low - 1),
        Some((_, high)) if high < u16::MAX - 1_000 => (high + 1, u16::MAX - 1),
        Some(_) | None => (LOWEST, HIGHEST),
    }
}

fn ephemeral() -> Option<(u16, u16)> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut words = text.split_whitespace();
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// Opens and locks the file with the next port. `None`: it can't be used, or another user made it.
fn lock_cursor(path: &Path) -> Option<File> {
    let mut options = File::options();
    options
        .read(true)
        .write(true)
        .create(true)
        .mode(0o600)
        .custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let file = options.open(path).ok()?;
    let metadata = file.metadata().ok()?;
    (metadata.uid() == geteuid().as_raw() && metadata.nlink() == 1 && file.lock().is_ok())
        .then_some(file)
}

/// Finds `count` ports that no process listens on, and that this user has not chosen lately.
pub fn choose(count: usize) -> Result<Vec<u16>> {
    // Not in `TMPDIR`: processes with different values of it share the same ports.
    choose_with(Path::new(&format!("/tmp/raftgrid-next-port-{}", geteuid().as_raw())), count)
}

fn choose_with(cursor: &Path, count: usize) -> Result<Vec<u16>> {
    let (first, last) = range(ephemeral());
    let cursor = lock_cursor(cursor);
    let mut next = [0; 2];
    let start = match &cursor {
        Some(file) if file.read_exact_at(&mut next, 0).is_ok() => {
            u16::from_be_bytes(next).clamp(first, last + 1)
        }
        _ => first + (uuid::Uuid::new_v4().as_u64_pair().0 % u64::from(last - first)) as u16,
    };
    let is_free =
        |port: &u16| !DEFAULTS.contains(port) && TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let ports: Vec<u16> = (start..=last).chain(first..start).filter(is_free).take(count).collect();
    if let (Some(file), Some(port)) = (&cursor, ports.last()) {
        // After a failure, the next caller still gets ports that are free now.
        let _ = file.write_all_at(&(port + 1).to_be_bytes(), 0);
    }
    if ports.len() < count {
        let cause =
            format!("failed to find {count} free ports on 127.0.0.1 between {first} and {last}");
        return Err(Failure::new(cause, "ss -ltnp, which shows the processes that use them"));
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_free_and_not_the_kernels() {
        let ports = choose(12).expect("there are some");
        let distinct: std::collections::BTreeSet<_> = ports.iter().collect();
        assert_eq!(distinct.len(), 12);
        let (first, last) = range(ephemeral());
        assert!(ports.iter().all(|port| (first..=last).contains(port)));
    }

    #[test]
    fn callers_get_other_ports_than_earlier_ones_and_pass_over_those_in_use() {
        let folder = tempfile::tempdir().expect("a folder");
        let cursor = folder.path().join("cursor");
        let earlier = choose(20).expect("there are some");
        let _holder = TcpListener::bind(("127.0.0.1", earlier[0])).expect("it is free");
        fs::write(&cursor, earlier[0].to_be_bytes()).expect("writable");
        let chosen = [(); 2].map(|()| choose_with(&cursor, 1).expect("there is one")[0]);
        assert_eq!(chosen, earlier[1..3]);
    }

    #[test]
    fn the_default_ports_of_our_programs_are_never_chosen() {
        let folder = tempfile::tempdir().expect("a folder");
        let cursor = folder.path().join("cursor");
        fs::write(&cursor, DEFAULTS[0].to_be_bytes()).expect("writable");
        let chosen = choose_with(&cursor, 2).expect("there are some");
        assert!(!chosen.iter().any(|port| DEFAULTS.contains(port)), "{chosen:?}");
    }

    #[test]
    fn the_range_avoids_ports_of_outgoing_connections() {
        assert_eq!(range(Some((32_768, 60_999))), (LOWEST, 32_767));
        assert_eq!(range(Some((1_024, 60_999))), (61_000, u16::MAX - 1));
        assert_eq!(range(None), (LOWEST, HIGHEST));
    }
}
