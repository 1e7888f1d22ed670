//! Turns a job file (docs/reference/job-files.md) into the messages of the API, and packs the
//! folder of its scripts. It needs no cluster.
//!
//! ```
//! let text = "name = 'hello'\ntype = 'command'\ncommand.argv = ['echo', 'hello']";
//! let settings = ["task.priority=5".to_owned()];
//! let job = raftgrid_job_files::parse(text, ".".as_ref(), &settings).expect("a valid file");
//! assert_eq!((job.spec.get_name(), job.spec.get_task().priority), ("hello", 5));
//! ```

pub mod bundle;
pub mod constraints;
pub mod credentials;
pub mod inputs;
mod job_file;
mod keys;
pub mod requirements;

pub use job_file::{JobFile, parse, read};
