//! Exit statuses of raftgrid's own programs. Those of tasks are in `raftgrid_proto::exit_code`.

/// The command was tried and failed.
pub const FAILED: u8 = 1;
/// The command line or the settings are wrong.
pub const WRONG_USAGE: u8 = 2;
/// An audit has found no loss, but two computations of the same step differ.
pub const MISMATCH: u8 = 3;
/// The user pressed Ctrl-C.
pub const INTERRUPTED: u8 = 130;
