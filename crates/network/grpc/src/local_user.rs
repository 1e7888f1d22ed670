//! Asks the kernel which user owns the other end of a loopback connection.
//!
//! The answer is never cached. Another user can take over the port of a closed connection at once.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

// From linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h.
const NLMSG_ERROR: u16 = 2;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 72;
const STATE_AT: usize = HEADER_BYTES + 1;
const UID_AT: usize = HEADER_BYTES + 64;
const INODE_AT: usize = HEADER_BYTES + 68;

/// Whether the kernel has found a socket before.
static TCP_DIAG_WORKS: AtomicBool = AtomicBool::new(false);

thread_local! {
    static NETLINK: RefCell<Option<OwnedFd>> = const { RefCell::new(None) };
}

/// Admits the connections to a loopback port that root or the user of this process has opened.
#[derive(Clone, Debug)]
pub struct SameUser {
    /// The addresses on which the port listens.
    local: Vec<SocketAddr>,
    uid: u32,
}

/// Why [`SameUser`] doesn't admit a connection.
#[derive(Debug, thiserror::Error)]
pub enum NotSameUser {
    #[error("the connection belongs to user {uid}, and the replica runs as user {own}")]
    Other { uid: u32, own: u32 },
    #[error("the connection is closed, or doesn't come from this machine")]
    NoOwner,
    #[error("{0} is not the address of a TCP connection")]
    NotTcp(String),
    #[error("failed to look up the user of the connection: {0}")]
    LookUp(io::Error),
}

impl SameUser {
    /// `address` is the host:port of the port. Fails if it can't be resolved.
    pub fn at(address: &str) -> io::Result<Self> {
        Ok(Self {
            local: address.to_socket_addrs()?.collect(),
            uid: rustix::process::geteuid().as_raw(),
        })
    }

    /// Fails if the connection from `peer` isn't admitted.
    pub fn check(&self, peer: SocketAddr) -> Result<(), NotSameUser> {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        // The port has one address of each family. A connection to any other address proves
        // nothing.
        let local = self.local.iter().find(|local| local.is_ipv4() == peer.is_ipv4());
        let owner = local.map_or(Ok(None), |local| owner(peer, *local));
        match owner.map_err(NotSameUser::LookUp)? {
            Some(uid) if uid == self.uid || uid == 0 => Ok(()),
            Some(uid) => Err(NotSameUser::Other { uid, own: self.uid }),
            None => Err(NotSameUser::NoOwner),
        }
    }

    /// Like `check`, for the text of `RpcContext::peer`.
    pub fn check_peer(&self, peer: &str) -> Result<(), NotSameUser> {
        self.check(peer_address(peer).ok_or_else(|| NotSameUser::NotTcp(peer.to_owned()))?)
    }
}

/// Parses the text of `RpcContext::peer`, such as `ipv4:127.0.0.1:4000` or `ipv6:%5B::1%5D:4000`.
pub fn peer_address(peer: &str) -> Option<SocketAddr> {
    match peer.split_once(':')? {
        ("ipv4", address) => address.parse().ok(),
        ("ipv6", address) => address.replace("%5B", "[").replace("%5D", "]").parse().ok(),
        _ => None,
    }
}

/// Returns the user of the socket at `from` that is connected to `to`.
///
/// Only an established socket with an inode counts. The kernel reports user 0 for one that is
/// closing, and it returns a listening socket at `from` if there is no connection.
fn owner(from: SocketAddr, to: SocketAddr) -> io::Result<Option<u32>> {
    match ask_netlink(from, to) {
        // Some sandboxes have no socket diagnostics.
        Err(
            Errno::PROTONOSUPPORT
            | Errno::AFNOSUPPORT
            | Errno::OPNOTSUPP
            | Errno::PERM
            | Errno::ACCESS,
        ) => read_proc(from, to),
        answer => Ok(answer?),
    }
}

fn ask_netlink(from: SocketAddr, to: SocketAddr) -> Result<Option<u32>, Errno> {
    let mut reply = [0; 512];
    let length = NETLINK.with_borrow_mut(|kept| {
        // After an error the socket is dropped, because it could hold the reply to this request.
        let socket = kept.take().map_or_else(open_netlink, Ok)?;
        rustix::net::send(&socket, &request(from, to), SendFlags::empty())?;
        // The kernel replies before `send` returns. Only privileged processes can write to this
        // socket.
        let (length, _) = rustix::net::recv(&socket, &mut reply[..], RecvFlags::DONTWAIT)?;
        *kept = Some(socket);
        Ok::<_, Errno>(length)
    })?;
    let word = |at: usize| [reply[at], reply[at + 1], reply[at + 2], reply[at + 3]];
    match u16::from_ne_bytes([reply[4], reply[5]]) {
        SOCK_DIAG_BY_FAMILY if length >= INODE_AT + 4 => {
            TCP_DIAG_WORKS.store(true, Ordering::Relaxed);
            let is_open = reply[STATE_AT] == TCP_ESTABLISHED && word(INODE_AT) != [0; 4];
            Ok(is_open.then(|| u32::from_ne_bytes(word(UID_AT))))
        }
        // "Not found" is also the reply of a kernel without the module tcp_diag, for every
        // connection.
        NLMSG_ERROR if TCP_DIAG_WORKS.load(Ordering::Relaxed) => Ok(None),
        _ => Err(Errno::OPNOTSUPP),
    }
}

fn open_netlink() -> Result<OwnedFd, Errno> {
    rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )
}

/// Encodes a `struct inet_diag_req_v2` for one socket. It also finds an IPv6 socket with IPv4
/// addresses.
fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let address = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let sequence_and_sender = [0; 8];
    let any_state = [0xff; 4];
    let any_interface = [0; 4];
    let no_cookie = [0xff; 8];
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &any_state,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &address(from.ip()),
        &address(to.ip()),
        &any_interface,
        &no_cookie,
    ]
    .concat()
}

/// Like `owner`, but reads all sockets of the machine, which takes milliseconds.
fn read_proc(from: SocketAddr, to: SocketAddr) -> io::Result<Option<u32>> {
    let tables = std::fs::read_to_string("/proc/net/tcp")?
        + &std::fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    Ok(tables.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().take(10).collect();
        let [_, source, destination, state, _, _, _, uid, _, inode] = fields[..] else {
            return None;
        };
        let established = u8::from_str_radix(state, 16) == Ok(TCP_ESTABLISHED) && inode != "0";
        (established && proc_address(source)? == from && proc_address(destination)? == to)
            .then(|| uid.parse().ok())?
    }))
}

/// Parses `ADDRESS:PORT`. The address consists of 32-bit words in the machine's byte order.
fn proc_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word =
        |at: usize| u32::from_str_radix(address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip = match address.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(
            <[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].concat()).ok()?,
        ),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_an_owner() {
        let own = rustix::process::geteuid().as_raw();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let to = listener.local_addr().expect("it is bound");
        let client = TcpStream::connect(to).expect("it listens");
        let (_accepted, from) = listener.accept().expect("it has connected");
        let owners =
            |from, to| [owner, read_proc].map(|find| find(from, to).expect("the kernel answers"));
        assert_eq!(owners(from, to), [Some(own); 2]);
        assert_eq!(
            owners(to, "127.0.0.1:1".parse().expect("valid")),
            [None; 2],
            "a listener is no connection"
        );
        drop(client);
        assert_eq!(owners(from, to), [None; 2], "a closing socket doesn't belong to root");
    }

    #[test]
    fn the_peers_of_grpc_are_parsed() {
        assert_eq!(peer_address("ipv4:127.0.0.1:7"), "127.0.0.1:7".parse().ok());
        assert_eq!(peer_address("ipv6:%5B::1%5D:7"), "[::1]:7".parse().ok());
        assert_eq!(peer_address("unix:/a"), None);
    }
}
