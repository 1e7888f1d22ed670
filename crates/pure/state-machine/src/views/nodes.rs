//! Nodes.

use protobuf::Message;
use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{Node, NodeRow};

use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::views::{ListError, PageSize, page_rows};

/// A page of nodes, by id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodePage {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// Token of the next page. Empty: this is the last page.
    pub next_page_token: Vec<u8>,
}

/// The node, or `None` if it isn't registered.
pub fn get_node(rows: &dyn Rows, node_id: &str) -> Result<Option<Node>, RowsError> {
    Ok(read::node(rows, node_id)?.map(|mut row| row.take_node()))
}

/// The row of the node, or `None` if it isn't registered.
pub fn node_row(rows: &dyn Rows, node_id: &str) -> Result<Option<NodeRow>, RowsError> {
    read::node(rows, node_id)
}

/// A page of at most `limit` nodes. 0 means the maximum.
pub fn list_nodes(rows: &dyn Rows, token: &[u8], limit: usize) -> Result<NodePage, ListError> {
    if token.len() > ID_BYTES_MAX {
        return Err(ListError::Token);
    }
    let limit = page_rows(limit);
    let mut page = NodePage::default();
    let mut size = PageSize::default();
    read::each(rows, Table::Node, token, &[], |mut row: NodeRow| {
        let node = row.take_node();
        // The token is the last id of the page before.
        if node.node_id.as_bytes() == token {
            return true;
        }
        if !size.add(node.compute_size() as usize, limit) {
            let last = page.nodes.last().map(|last| last.node_id.clone());
            page.next_page_token = last.unwrap_or_default().into_bytes();
            return false;
        }
        page.nodes.push(node);
        true
    })?;
    Ok(page)
}

/// The rows of all nodes, by id.
pub fn node_rows(rows: &dyn Rows) -> Result<Vec<NodeRow>, RowsError> {
    let mut list = Vec::new();
    read::each(rows, Table::Node, &[], &[], |row| {
        list.push(row);
        true
    })?;
    Ok(list)
}
