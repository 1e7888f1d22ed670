//! Labels that a worker gives itself.

use crate::v1::Node;

/// Its value is the only principal whose tasks the node runs.
pub const ONLY_FOR: &str = "raftgrid.only_for";
/// Its value says why the node can't confine the tasks of other users.
pub const ONLY_BECAUSE: &str = "raftgrid.only_because";

impl Node {
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.iter().find(|label| label.key == key).map(|label| label.value.as_str())
    }
}
