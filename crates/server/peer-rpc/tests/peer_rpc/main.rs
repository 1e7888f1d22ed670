//! Tests two replicas that talk over real gRPC on 127.0.0.1.
#![allow(unreachable_pub, reason = "a test, read by its names")]

mod bootstrap;
mod calls;
mod certs;
mod distance;
mod forged;
mod fragments;
mod ground;
mod messages;
mod resume;
mod snapshots;
mod tls;
