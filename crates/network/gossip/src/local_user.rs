//! Asks the kernel who sent a datagram on loopback. Without a key, that keeps other users out.

use std::net::{IpAddr, SocketAddr};

/// Whether the socket at `from` is open, and belongs to root or to the user of this process.
pub(crate) fn is_same_user(from: SocketAddr) -> bool {
    let path = if from.is_ipv4() { "/proc/net/udp" } else { "/proc/net/udp6" };
    let table = std::fs::read_to_string(path).unwrap_or_default();
    belongs_to(&table, from, rustix::process::geteuid().as_raw())
}

fn belongs_to(table: &str, socket: SocketAddr, user: u32) -> bool {
    let octets = match socket.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let word = |bytes: &[u8; 4]| format!("{:08X}", u32::from_ne_bytes(*bytes));
    let words: Vec<String> = octets.as_chunks::<4>().0.iter().map(word).collect();
    let local = format!("{}:{:04X}", words.concat(), socket.port());
    table.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let owner = columns.get(7).and_then(|uid| uid.parse::<u32>().ok());
        columns.get(1) == Some(&local.as_str()) && (owner == Some(user) || owner == Some(0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_socket_of_this_user_or_root_counts() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let own = socket.local_addr().expect("it is bound");
        // The kernel may skip a line while other sockets close.
        assert!((0..10).any(|_| is_same_user(own)));
        assert!(!is_same_user(SocketAddr::from(([127, 9, 9, 9], own.port()))));

        let from = SocketAddr::from(([127, 0, 0, 127], 255));
        let table = |uid: u32| format!("1: 7F00007F:00FF 00000000:0000 07 0:0 00:0 0 {uid} 0 9");
        assert_eq!(
            [0, 1000, 1001].map(|uid| belongs_to(&table(uid), from, 1000)),
            [true, true, false]
        );
    }
}
