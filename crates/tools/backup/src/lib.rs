//! Makes, verifies and restores backups. [`raftgrid_backup_files`] has their files.
//!
//! A backup contains the models, keys and environments of all tasks. New files get the permissions
//! that the umask allows, so set it to 077 first. Progress bars and warnings go to standard error.
//!
//! ```no_run
//! # use raftgrid_terminal::{failure::Result, output::Output};
//! # fn back_up(client: &raftgrid_client::Client) -> Result<()> {
//! use raftgrid_backup::{verify, Scratch, Target};
//!
//! let path = std::path::Path::new("monday.tar");
//! Target::new(path, &[])?.write(client, Output::Table)?;
//! verify(path, &[], &Scratch::new()?, Output::Table)?;
//! # Ok(()) }
//! ```

mod copy;
pub mod keys;
mod restore;
mod schedule;
mod scratch;
mod target;
mod verify;

pub use copy::now_unix_s;
pub use raftgrid_backup_files::Manifest;
pub use restore::{NewCluster, RestoredCluster};
pub use schedule::Schedule;
pub use scratch::Scratch;
pub use target::Target;
pub use verify::verify;
