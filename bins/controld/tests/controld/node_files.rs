//! The JSON node files of existing clusters.

use std::process::Command;

use serde_json::json;

use crate::harness::{Cluster, program};

#[test]
fn three_node_files_start_a_cluster() {
    let cluster = Cluster::prepare(3, &[]);
    let peers: Vec<&String> = cluster.replicas.iter().map(|replica| &replica.raft).collect();
    for (at, replica) in cluster.replicas.iter().enumerate() {
        let (_, port) = replica.client.rsplit_once(':').expect("HOST:PORT");
        let node = json!({
            "node_id": format!("aws-node-{}", replica.node),
            "bind_address": replica.raft,
            "data_dir": replica.data_dir,
            "bootstrap_expect": 3,
            "peers": peers,
            "cloud_provider": "aws",
            "region": "eu-1",
            "raft": {"heartbeat_timeout": "1s", "election_timeout": "2s"},
            "grpc": {"port": port.parse::<u16>().expect("a port")},
        });
        let file = cluster.dir.path().join(format!("node-{at}.json"));
        std::fs::write(&file, node.to_string()).expect("writable");
        let mut command = Command::new(program("controld"));
        command.arg("--config").arg(file).args(["--http-addr", &replica.http]);
        cluster.start_command(at, &mut command).expect("controld starts");
    }
    cluster.leader();
    cluster.wait_for_voters(&[1, 2, 3]);
}
