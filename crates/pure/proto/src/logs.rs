//! The text that raftgrid adds to the log of a task.

/// Returns the line that stands for bytes which the cluster doesn't keep.
pub fn gap_line(bytes: u64) -> String {
    format!("[raftgrid: {bytes} bytes of the log are left out here]\n")
}
