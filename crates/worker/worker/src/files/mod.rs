//! The files of tasks: code, environments, models, logs and outputs.

pub mod bundle;
pub(crate) mod disk;
mod folder_union;
pub(crate) mod folders;
pub(crate) mod home;
pub(crate) mod input_links;
pub(crate) mod inputs;
pub(crate) mod left_files;
pub(crate) mod leftovers;
pub(crate) mod log_writer;
pub(crate) mod logs;
pub mod model_cache;
mod model_files;
mod model_update;
pub(crate) mod other_ranks;
mod output_files;
pub(crate) mod outputs;
pub(crate) mod packages;
mod packed_folder;
pub(crate) mod pinned;
pub mod sealed;
pub(crate) mod snapshots;
pub(crate) mod task_files;
pub(crate) mod undeclared;
mod uv;
pub(crate) mod venvs;
pub(crate) mod workspace;
