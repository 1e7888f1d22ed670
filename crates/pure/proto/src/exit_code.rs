//! Exit codes of tasks. Workers report them, and the state machine decides by them whether a task
//! is retried. Where it has one, the code is that of `sysexits.h`.
//!
//! `ml-code/generate_constants.py` translates this file to Python.

/// The task type is unknown. A retry can't help.
pub const USAGE: i32 = 64;
/// `task_data` is invalid. A retry can't help.
pub const DATA: i32 = 65;
/// A script, bundle or input doesn't exist. A retry can't help.
pub const NO_INPUT: i32 = 66;
/// This machine failed.
pub const OS: i32 = 71;
/// The control plane or the machine failed, or the program asks for a retry. The task is retried.
/// That uses up a retry only after several interruptions.
pub const TRY_AGAIN: i32 = 75;
/// The task ran longer than it may.
pub const TIMED_OUT: i32 = 124;
/// The program exists but can't be run.
pub const CANNOT_RUN: i32 = 126;
/// The program doesn't exist.
pub const NOT_FOUND: i32 = 127;
/// The task was stopped.
pub const CANCELLED: i32 = 143;
