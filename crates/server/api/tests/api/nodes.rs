use protobuf::Message;
use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::*;
use raftgrid_state_machine::{Change, Table};

use raftgrid_fake_replica::*;

#[test]
fn nodes_are_listed_in_pages_by_a_thread_that_may_block() {
    let server = start(1, 1);
    let count = PAGE_ROWS_MAX as usize + 5;
    let ids: Vec<String> = (0..count).map(|number| format!("node-{number:05}")).collect();
    let row = |id: &String| {
        let mut row = NodeRow::new();
        row.mut_node().set_node_id(id.clone());
        Change {
            table: Table::Node,
            key: id.clone().into_bytes(),
            value: row.write_to_bytes().ok(),
        }
    };
    server.replica.write(&ids.iter().map(row).collect::<Vec<_>>());
    let client = Client::new(ClientConfig::new([format!("127.0.0.1:{}", server.port)]))
        .expect("a valid address");
    let listed = client.list_nodes().expect("this replica leads");
    assert_eq!(listed.iter().map(|node| node.get_node_id().to_owned()).collect::<Vec<_>>(), ids);
    // The leader's raft thread ends a linearizable read, so it must not read the rows.
    let threads = server.replica.state().node_scans.clone();
    assert!(
        threads.len() == 2 && threads.iter().all(|name| name.starts_with("api-data-")),
        "{threads:?}"
    );
}
