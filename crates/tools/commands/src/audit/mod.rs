//! Audits a train job: its model must contain every acknowledged gradient exactly once.
//!
//! ```no_run
//! # fn audit(client: &raftgrid_client::Client) -> raftgrid_terminal::failure::Result<()> {
//! let acks = ["worker-1/acks.jsonl".into()];
//! let report = raftgrid_commands::audit::Report::get(client, "digits", &acks, false)?;
//! assert_eq!(report.broken(), None);
//! # Ok(()) }
//! ```

mod acks;
mod causes;
mod epochs;
mod flower;
pub(crate) mod gaps;
mod recompute;
mod report;

pub use acks::Acks;
pub use causes::Causes;
pub use flower::{FlowerReport, SERVER_TASK};
pub use recompute::Recomputed;
pub(crate) use report::model_text;
pub use report::{Report, ended_by};
