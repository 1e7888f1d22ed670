//! The files of tasks: code, environments, models, logs and outputs.

pub mod bundle;
pub(crate) mod folders;
pub(crate) mod logs;
pub mod model_cache;
mod model_files;
pub(crate) mod output_files;
pub(crate) mod pinned;
pub mod sealed;
pub(crate) mod venvs;
