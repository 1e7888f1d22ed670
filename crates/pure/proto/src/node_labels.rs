//! Labels that a worker gives itself.

use crate::v1::Node;

/// The node runs only the tasks of the principal in its value.
pub const ONLY_FOR: &str = "raftgrid.only_for";
/// Its value says why the node can't confine the tasks of other users.
pub const ONLY_BECAUSE: &str = "raftgrid.only_because";

impl Node {
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.iter().find(|label| label.key == key).map(|label| label.value.as_str())
    }
}
