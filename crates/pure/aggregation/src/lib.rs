//! The arithmetic of training rounds: tensor files, checks of contributions, aggregation (weighted
//! mean, trimmed mean or median) and server optimizers.
//!
//! The crate is pure: it has no I/O, threads, clocks or random numbers, and it cannot observe in
//! which order contributions arrive. Callers provide the threads: a [`Combiner`] for a range of
//! elements is independent of all others.
//!
//! Two implementations produce the same bytes:
//!
//! - [`slices`] sums a round and applies the result, slice by slice, on one machine or on several.
//!   It reads each file through a [`Source`], with bounded memory. Clusters use it.
//! - [`aggregate`](mod@aggregate) works on bytes in memory. Tests compare the other one with it.
//!
//! **Equal inputs give equal bytes on every machine.** The arithmetic uses only `+ − × ÷ √` of IEEE
//! 754 and conversions between widths (to nearest, ties to even). Every operation is rounded
//! separately; Rust never fuses a multiplication with an addition. Powers are computed as products.
//! The only transcendental function is `cos`, from the `libm` crate.
//!
//! `ml-code/src/raftgrid` implements the same arithmetic in NumPy (`_aggregation`, `schedule` and
//! `_tensors/gradient_encoding.py`). The files in `ml-code/tests/golden` keep
//! both implementations equal, bit for bit.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod aggregate;
pub mod combine;
pub mod contribution;
pub mod dtype;
mod element;
pub mod encoder;
pub mod encoding;
mod header;
pub mod limits;
pub mod mean;
pub mod metrics;
pub mod norm;
pub mod optimizer;
pub mod order_statistics;
mod placed;
pub mod quantization;
pub mod rule;
pub mod schedule;
pub mod seed;
pub mod slices;
mod sorting_network;
pub mod source;
pub mod tensor_file;
pub mod tensor_file_error;
pub mod train_error;
mod update;
pub mod validation;
mod window;

pub use aggregate::{Aggregated, Aggregator, aggregate};
pub use combine::{Combine, CombineError, Combiner, Strategy};
pub use contribution::Contribution;
pub use dtype::Dtype;
pub use mean::{Accumulator, Mean, MeanError};
pub use metrics::mean_metrics;
pub use optimizer::{OptimizerError, ServerOptimizer};
pub use order_statistics::{OrderStatistic, OrderStatistics};
pub use placed::{check_contribution_source, check_model_source, model_layout};
pub use quantization::Bits;
pub use rule::RoundRule;
pub use schedule::{Schedule, ScheduleError};
pub use seed::shard_seed;
pub use slices::{Inputs, Outputs, apply_update};
pub use source::{Sink, Source, SourceError};
pub use tensor_file::{Layout, TensorFile, TensorSpec};
pub use tensor_file_error::TensorFileError;
pub use train_error::TrainError;
pub use validation::{
    ValidationError, ValidationLimits, check_contribution, check_model, effective_weight,
};

/// Identifies the arithmetic of mean and optimizer. It must change with any change that can alter a
/// bit of a result. Other algorithms, strategies and schedules are identified by their names and
/// settings, which are hashed separately. Equal to `raftgrid_state_machine::ALGORITHM_ID`, which is
/// part of every inputs hash; a test compares the two.
pub const ALGORITHM_ID: &str = "raftgrid/weighted-mean-f64-shard-order/3";
