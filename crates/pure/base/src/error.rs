//! Errors that cross the borders of crates that don't know each other.

/// The error of a callback or trait that another crate implements. The caller only shows it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a process fails a health check: it hangs, or can't take work now. One line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unhealthy(pub String);
