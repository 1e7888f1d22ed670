//! Recognizes the framework that has written a folder, by the names in it.

use raftgrid_trees::paths;

/// `raftgrid.saving` creates this file when a save begins.
pub(super) const SAVING: &str = ".raftgrid-saving";
/// `raftgrid.saving` renames its file to this one when the save is complete.
pub(super) const COMPLETE: &str = ".raftgrid-complete";

/// A framework may use one that comes later in this list. So the first one that matches decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    /// The script uses `raftgrid.saving`.
    Declared,
    /// The `Trainer` of Transformers.
    Trainer,
    Accelerate,
    DeepSpeed,
    /// Lightning with FSDP.
    ShardedLightning,
    /// `torch.distributed.checkpoint`.
    Distributed,
    /// A single file that needs no others, such as a checkpoint of Lightning.
    File,
    Unknown,
}

/// Returns the folder about which this path says something, and its format.
pub(super) fn sign(path: &str) -> Option<(&str, Format)> {
    let folder = paths::parent(path)?;
    let name = paths::name(path);
    // A Trainer also writes some of these files beside its final model, which is no checkpoint.
    let is_of_trainer = paths::name(folder).starts_with("checkpoint-")
        && (matches!(name, "trainer_state.json" | "training_args.bin")
            || name.starts_with("rng_state"));
    let format = if name == SAVING || name == COMPLETE {
        Format::Declared
    } else if is_of_trainer {
        Format::Trainer
    } else if name.starts_with("random_states_") || name.starts_with("pytorch_model_fsdp") {
        Format::Accelerate
    } else if name.ends_with("_model_states.pt") || is_zero_shard(name) {
        return Some((paths::parent(folder)?, Format::DeepSpeed));
    } else if is_distributed_shard(name) && folder.ends_with(".ckpt") {
        Format::ShardedLightning
    } else if is_distributed_shard(name) {
        Format::Distributed
    } else {
        return None;
    };
    Some((folder, format))
}

/// Whether a file has one rank's part of an optimizer of DeepSpeed.
pub(super) fn is_zero_shard(name: &str) -> bool {
    name.contains("zero_pp_rank_") && name.ends_with("_optim_states.pt")
}

pub(super) fn is_distributed_shard(name: &str) -> bool {
    name.ends_with(".distcp")
}

/// Returns the rank in the name of such a shard: 3 in `__3_0.distcp`.
pub(super) fn rank_of_distributed_shard(name: &str) -> Option<u32> {
    name.strip_prefix("__")?.split_once('_')?.0.parse().ok()
}
