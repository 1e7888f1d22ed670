//! Turns a job file (docs/reference/job-files.md) into the messages of the API. `gridctl` reads
//! the files of its own machine with it, and a replica those that Python clients send.
//!
//! ```
//! let text = "name = 'hello'\ntype = 'command'\ncommand.argv = ['echo', 'hello']";
//! let settings = ["task.priority=5".to_owned()];
//! let job = raftgrid_job_files::parse(text, ".".as_ref(), &settings).expect("a valid file");
//! assert_eq!((job.spec.get_name(), job.spec.get_task().priority), ("hello", 5));
//! ```

pub mod constraints;
mod default_gpus;
mod error;
mod files;
pub mod inputs;
mod job_file;
mod keys;
mod overrides;
pub mod requirements;

pub use error::Error;
pub use files::{Files, LocalFiles, SentFiles, folder_of};
pub use job_file::{JobFile, parse, parse_with, read};
