//! Replicates your state machine across processes, with Raft.
//!
//! You write one function, which applies a command. This crate adds the log and the state in
//! RocksDB, gRPC with mutual TLS between the replicas, snapshots, linearizable reads and changes of
//! membership. Any replica takes any call. A command takes effect once, also if the leader dies
//! during the call.
//!
//! ```
//! use raftgrid_embed::{Config, Replica, State, StateMachine};
//!
//! /// Counts how often each word was seen.
//! struct Words;
//!
//! impl StateMachine for Words {
//!     type Command = String;
//!     type Reply = u64;
//!     type Value = u64;
//!
//!     fn apply(counts: &mut State<u64>, word: String) -> u64 {
//!         let count = counts.get(&word).unwrap_or(0) + 1;
//!         counts.put(&word, &count);
//!         count
//!     }
//! }
//!
//! async fn count() -> Result<(), Box<dyn std::error::Error>> {
//!     // Two more processes do the same, with the ids 2 and 3.
//!     let founders = [(1, "127.0.0.1:7001"), (2, "127.0.0.1:7002"), (3, "127.0.0.1:7003")];
//!     let config = Config::new("words", 1, "127.0.0.1:7001", "words-1", founders);
//!     let replica = Replica::<Words>::start(config).await?;
//!     let count = replica.propose("raft".to_owned()).await?;
//!     assert!(replica.read(|counts| counts.get("raft")).await? >= Some(count));
//!     Ok(())
//! }
//! ```
//!
//! The futures work with any executor. `raftgrid_simulator::embedded` tests your state machine with
//! crashes and partitions. docs/tutorial/replicate-your-own-service.md walks through a whole
//! program. `examples/work_queue.rs` has a queue with leases, which waits for changes and timers.

#![deny(missing_docs)]

mod backup;
mod config;
mod error;
mod host;
mod limits;
mod new_cluster;
mod replica;
mod start;

pub use config::{Config, Security};
pub use error::StartError;
pub use raftgrid_embed_core::{Error, State, StateMachine};
pub use raftgrid_raft_driver::{ConfState, Role, Status};
pub use raftgrid_telemetry::Registry;
pub use replica::Replica;
