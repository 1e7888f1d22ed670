//! `gridctl` with the real binaries. `snapshots` has what the commands print.

mod access;
mod command_line;
mod daily;
mod dev_cluster;
mod harness;
mod jobs;
mod machines;
mod placement;
