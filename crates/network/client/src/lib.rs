//! A blocking client of the control plane.
//!
//! ```no_run
//! use raftgrid_client::{Client, ClientConfig};
//!
//! let client = Client::new(ClientConfig::new(["10.0.0.1:40051", "10.0.0.2:40051"]))?;
//! for job in client.list_jobs()? {
//!     println!("{}", job.get_job_id());
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! It chooses the endpoint of each call, retries, and verifies the bytes of uploads and downloads.
//! All attempts of a call have the same request id, so a retry is safe. No attempt starts after the
//! deadline of its call.
//!
//! Threads that share a client also share messages: their concurrent puts, gets and submissions go
//! in batches.
//!
//! Don't call it on a gRPC completion thread: it would block. Only [`CallStreams`] doesn't.

#![deny(missing_docs)]

mod access_file;
mod ack_record;
mod artifact;
mod auth;
mod backup;
mod balance;
mod batcher;
mod batches;
mod call;
mod call_streams;
mod cluster;
mod config;
mod endpoints;
mod error;
mod handshake;
mod job;
mod kv;
mod ledger;
pub mod limits;
mod logs;
mod ml;
mod node;
mod queue;
mod schedule;
mod stream;
mod suspects;
mod task;
mod trees;
mod watch;
mod watchdog;

pub use access_file::{AccessFile, AccessFileError, AccessProblem, WORKER_IDENTITY_FILE};
pub use ack_record::{AckRecord, RecordedOutcome};
pub use artifact::{ArtifactHead, Upload};
pub use backup::BackupTarget;
pub use call::{Client, request_id};
pub use call_streams::CallStreams;
pub use config::ClientConfig;
pub use error::ClientError;
pub use handshake::HandshakeProblem;
pub use stream::ReadSeek;
pub use watch::JobWatch;
