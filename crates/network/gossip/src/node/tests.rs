//! Members on a virtual network that loses, delays and repeats datagrams.

use std::collections::BTreeSet;

use foca::Header;
use raftgrid_base::SplitMix64;

use super::*;
use crate::limits::{TEXT_BYTES_MAX, TICK};

fn key() -> Key {
    Key::new(b"secret", "blue")
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

fn replica(node_id: u64, port: u16) -> Role {
    let raft_address = format!("raft:{port}");
    let client_address = format!("client:{port}");
    Role::Replica(Replica {
        node_id,
        cluster_id: "blue-1".to_owned(),
        raft_address,
        client_address,
    })
}

fn member(port: u16, role: Role) -> Member {
    Member { address: address(port), generation: 1, role }
}

/// Returns a signed message for the worker at port 1.
fn message(key: &Key, src: Member, message: Message<Member>) -> Vec<u8> {
    let mut wire = Wire { own_address: src.address };
    let mut content = vec![SWIM];
    let header = Header { src, src_incarnation: 0, dst: member(1, Role::Worker), message };
    wire.encode_header(&header, &mut content).expect("it fits");
    key.sign(content)
}

fn lone_worker() -> Node {
    Node::new(member(1, Role::Worker), key(), 0)
}

struct Network {
    /// The members by port, each with the port of its seed.
    nodes: BTreeMap<u16, (Node, u16)>,
    in_flight: Vec<(u16, Vec<u8>)>,
    /// These ports reach only each other.
    cut_off: BTreeSet<u16>,
    now: Duration,
    random: SplitMix64,
}

impl Network {
    /// Starts replicas 1 to 3 at ports 1 to 3, and workers from port 100. Each has the one before
    /// it as its seed.
    fn start(seed: u64, workers: u16) -> Self {
        let in_flight = Vec::new();
        let cut_off = BTreeSet::new();
        let random = SplitMix64::new(seed);
        let mut network =
            Self { nodes: BTreeMap::new(), in_flight, cut_off, now: Duration::ZERO, random };
        let mut before = 1;
        for port in (1..=3_u16).chain(100..100 + workers) {
            network.add(
                port,
                if port < 100 { replica(port.into(), port) } else { Role::Worker },
                before,
            );
            before = port;
        }
        network.wait_for_replicas(&[1, 2, 3]);
        network
    }

    fn add(&mut self, port: u16, role: Role, seed: u16) {
        let own = Member { address: address(port), generation: self.now.as_millis() as u64, role };
        self.nodes.insert(port, (Node::new(own, key(), self.random.next_u64()), seed));
    }

    fn step(&mut self) {
        self.now += TICK;
        for (to, datagram) in std::mem::take(&mut self.in_flight) {
            let is_delayed = self.random.percent(20);
            let is_repeated = self.random.percent(5);
            if let Some((node, _)) = self.nodes.get_mut(&to).filter(|_| !is_delayed) {
                assert_eq!(node.receive(self.now, &datagram), Ok(()));
            }
            if is_delayed || is_repeated {
                self.in_flight.push((to, datagram));
            }
        }
        for (from, (node, seed)) in &mut self.nodes {
            node.tick(self.now, || vec![address(*seed)]);
            for (to, datagram) in node.take_datagrams() {
                assert!(datagram.len() <= DATAGRAM_BYTES_MAX);
                if self.cut_off.contains(from) == self.cut_off.contains(&to.port())
                    && !self.random.percent(10)
                {
                    self.in_flight.push((to.port(), datagram));
                }
            }
        }
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now + Duration::from_secs(300);
        while !is_done(self) {
            assert!(self.now < deadline, "timed out waiting for {what}");
            self.step();
        }
    }

    /// Whether the member at `port` knows exactly the other replicas with these ports in their
    /// addresses.
    fn knows(&self, port: u16, replicas: &[u16]) -> bool {
        let known: BTreeSet<_> =
            self.nodes[&port].0.replicas().into_iter().map(|it| it.raft_address).collect();
        let wanted: BTreeSet<_> =
            replicas.iter().filter(|it| **it != port).map(|it| format!("raft:{it}")).collect();
        known == wanted
    }

    fn wait_for_replicas(&mut self, replicas: &[u16]) {
        self.run_until("the replicas", |it| it.nodes.keys().all(|port| it.knows(*port, replicas)));
    }
}

#[test]
fn all_members_find_each_other_from_one_seed_each() {
    for seed in 0..10 {
        let mut network = Network::start(seed, 20);
        network.run_until("the workers", |it| {
            (1..=3_u16).all(|port| it.nodes[&port].0.workers() == 20)
        });
    }
}

#[test]
fn replicas_that_all_moved_are_found_and_their_old_addresses_are_forgotten() {
    for seed in 0..10 {
        let mut network = Network::start(seed, 5);
        for port in 1..=3_u16 {
            network.nodes.remove(&port);
            network.add(port + 10, replica(port.into(), port + 10), 102);
        }
        network.wait_for_replicas(&[11, 12, 13]);
    }
}

#[test]
fn a_restart_replaces_what_a_member_announced_before() {
    let mut network = Network::start(1, 2);
    network.add(3, replica(3, 33), 1);
    network.run_until("the new addresses", |it| it.knows(101, &[1, 2, 33]));
}

#[test]
fn the_parts_of_a_partition_find_each_other_again() {
    // The longer partition lasts until only the seeds are remembered.
    for length in [Duration::ZERO, DOWN_KEPT * 2] {
        let mut network = Network::start(2, 2);
        network.cut_off.extend([3, 101]);
        network.run_until("the partition", |it| it.knows(100, &[1, 2]) && it.knows(3, &[]));
        let end = network.now + length;
        while network.now < end {
            network.step();
        }
        network.cut_off.clear();
        network.wait_for_replicas(&[1, 2, 3]);
    }
}

#[test]
fn a_false_replica_hides_no_real_one_and_disappears_when_it_does_not_answer() {
    let mut network = Network::start(3, 2);
    network.add(66, replica(1, 66), 100);
    network.run_until("the false replica", |it| it.knows(101, &[1, 2, 3, 66]));
    network.nodes.remove(&66);
    network.wait_for_replicas(&[1, 2, 3]);
}

#[test]
fn foreign_and_damaged_datagrams_add_no_member_and_get_no_answer() {
    let announce = |key: &Key| message(key, member(2, replica(2, 2)), Message::Announce);
    let mut node = lone_worker();
    let good = announce(&key());
    let mut bad =
        vec![announce(&Key::new(b"other", "blue")), announce(&Key::new(b"secret", "red"))];
    for at in 0..good.len() {
        let mut changed = good.clone();
        changed[at] ^= 1;
        bad.extend([changed, good[..at].to_vec()]);
    }
    for datagram in bad {
        assert_eq!(node.receive(Duration::ZERO, &datagram), Err(Refusal::Foreign));
    }
    assert!(node.replicas().is_empty() && node.take_datagrams().is_empty());
    assert_eq!(node.receive(Duration::ZERO, &good), Ok(()));
    assert!(
        node.replicas().len() == 1 && node.take_datagrams().iter().all(|(to, _)| *to == address(2))
    );
}

#[test]
fn signed_nonsense_causes_no_panic_and_no_odd_address() {
    let mut node = lone_worker();
    let mut random = SplitMix64::new(4);
    let good = message(&key(), member(2, replica(2, 2)), Message::Ping(1));
    for _ in 0..5_000 {
        let mut content = good[..good.len() - TAG_BYTES].to_vec();
        let at = random.index(content.len());
        let extra = random.index(3) * 20;
        content[at] = random.next_u64() as u8;
        content.extend(random.bytes(extra));
        let _ = node.receive(Duration::ZERO, &key().sign(content));
        assert!(
            node.replicas()
                .iter()
                .all(|it| !it.raft_address.contains('/') && !it.client_address.contains('/'))
        );
    }
}

#[test]
fn the_largest_header_fits_into_a_datagram() {
    let text = format!("{}:1", "a".repeat(TEXT_BYTES_MAX - 2));
    let replica = Replica {
        node_id: 1,
        cluster_id: text.clone(),
        raft_address: text.clone(),
        client_address: text,
    };
    let big = Member {
        address: "[::1]:1".parse().expect("valid"),
        generation: 1,
        role: Role::Replica(replica),
    };
    let mut wire = Wire { own_address: big.address };
    let mut body = Vec::<u8>::new();
    let message = Message::PingReq { target: big.clone(), probe_number: 7 };
    let header = Header { src: big.clone(), src_incarnation: 3, dst: big, message };
    wire.encode_header(&header, &mut body).expect("a vector grows");
    assert!(body.len() <= BODY_BYTES_MAX);
    assert_eq!(wire.decode_header(body.as_slice()).ok(), Some(header));
}

#[test]
fn many_workers_neither_exceed_the_limit_nor_hide_a_replica() {
    let mut node = lone_worker();
    let mut meet = |member| node.receive(Duration::ZERO, &message(&key(), member, Message::Gossip));
    let refused = (0..MEMBERS_MAX as u16 + 10)
        .filter(|at| meet(member(100 + at, Role::Worker)).is_err())
        .count();
    assert_eq!((refused, meet(member(2, replica(2, 2)))), (10, Ok(())));
    assert_eq!(node.workers(), MEMBERS_MAX);

    let mut asker = Node::new(member(100, Role::Worker), key(), 0);
    // The seed is another address of `node`.
    asker.tick(Duration::ZERO, || vec![address(9)]);
    for (_, datagram) in asker.take_datagrams() {
        assert_eq!(node.receive(Duration::ZERO, &datagram), Ok(()));
    }
    for (_, datagram) in node.take_datagrams() {
        assert_eq!(asker.receive(Duration::ZERO, &datagram), Ok(()));
    }
    assert!(asker.replicas().len() == 1 && asker.workers() > 0);
}
