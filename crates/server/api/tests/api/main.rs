//! Tests the services over real gRPC on 127.0.0.1. The replica behind them has the real state
//! machine with rows in memory, but no Raft and no disk.
#![allow(unreachable_pub, reason = "a test")]

mod aliases;
mod bytes;
mod errors;
mod etcd_auth;
mod etcd_progress;
mod etcd_ranges;
mod forwarding;
mod groups;
mod keep_alives;
mod liveness;
mod logs;
mod nodes;
mod polls;
mod quorums;
mod reworded;
mod sessions;
mod unfinished;
mod users;
mod watches;
