//! Curves of the metrics of a job, as pictures and as lines of text.
//!
//! ```
//! let mut curves = raftgrid_commands::plots::Curves::default();
//! curves.add(1, r#"{"loss": 2.0}"#);
//! curves.add(2, r#"{"loss": 1.0}"#);
//! assert_eq!(raftgrid_commands::plots::sparkline(&curves.all()[0].points, 40), "█▁");
//! ```

mod curve;
mod picture;

pub use curve::{Curve, Curves, numbers, sparkline};
pub use picture::{Form, PANELS_MAX, draw};
