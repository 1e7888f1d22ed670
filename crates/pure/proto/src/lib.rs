//! Messages of raftgrid: the wire contract, the replicated commands and the rows. `build.rs`
//! generates them from `proto/`. Their parsers skip unknown fields, so none enters the log.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod aggregators;
mod artifact_digests;
mod checkpoint_goodput;
pub mod checkpoints;
pub mod erasure_code;
pub mod exit_code;
pub mod goodput;
mod gpus;
pub mod groups;
mod hosts;
pub mod inputs;
mod job_phases;
pub mod limits;
pub mod logs;
pub mod node_labels;
pub mod outputs;
pub mod packing_rules;
pub mod pins;
pub mod platforms;
pub mod round_times;
pub mod shard_states;
pub mod sites;
pub mod task_types;
pub mod task_variables;
pub mod trainers;

#[allow(warnings, clippy::all, reason = "generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/protos/mod.rs"));
}

/// The API of etcd 3.
pub use generated::etcd;
/// The lighthouse protocol of torchft.
pub use generated::torchft;
pub use generated::v1;

/// All files of `proto/` as an encoded `FileDescriptorSet`, for server reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/protos/mod.desc"));

/// The release of etcd whose API this is. Clients look at it to find out what they can use.
pub const ETCD_API_VERSION: &str = "3.6.0";

/// Begins a snapshot of the keys. docs/reference/etcd-api.md describes the format.
pub const KV_SNAPSHOT_MAGIC: &[u8] = b"raftgrid keys 1\n";
