//! Three members gossip. One who knows their key changes, repeats and misdirects their datagrams.

use std::net::SocketAddr;
use std::time::Duration;

use raftgrid_gossip::{Key, Member, Node, Replica, Role};

use crate::choices::Choices;

/// Every network carries a datagram of this size.
const DATAGRAM_BYTES_MAX: usize = 1_400;

fn key() -> Key {
    Key::new(b"secret", "fuzz")
}

fn address(at: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], at as u16))
}

fn node(at: usize) -> Node {
    let raft_address = format!("raft:{at}");
    let client_address = format!("[::1]:{at}");
    let replica = Replica {
        node_id: at as u64,
        cluster_id: "fuzz-1".to_owned(),
        raft_address,
        client_address,
    };
    let role = if at == 0 { Role::Worker } else { Role::Replica(replica) };
    Node::new(Member { address: address(at), generation: 1, role }, key(), 0)
}

pub(crate) fn exchange(choices: &mut Choices<'_>) -> bool {
    let key = key();
    let mut nodes = [0, 1, 2].map(node);
    let mut now = Duration::ZERO;
    let mut accepts_all = true;
    for _ in 0..choices.below(12) {
        now += Duration::from_millis(choices.pick(&[50, 500, 2_000, 60_000]));
        nodes.iter_mut().for_each(|node| node.tick(now, || vec![address(1)]));
        for (to, datagram) in
            nodes.iter_mut().flat_map(Node::take_datagrams).take(64).collect::<Vec<_>>()
        {
            assert!(datagram.len() <= DATAGRAM_BYTES_MAX);
            let mut content = key.verify(&datagram).expect("members sign their datagrams").to_vec();
            choices.damage(&mut content);
            let datagram = if choices.one_in(32) { content } else { key.sign(content) };
            let node = &mut nodes[(usize::from(to.port()) + usize::from(choices.one_in(16))) % 3];
            for _ in 0..choices.pick(&[1, 1, 0, 2]) {
                accepts_all &= node.receive(now, &datagram).is_ok();
            }
            let _ = (node.replicas(), node.workers());
        }
    }
    accepts_all
}
