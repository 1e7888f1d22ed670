//! Values of `TrainSpec.platform`.

/// The machine's own deterministic kernels and its threads. Any machine may train, and equal ones
/// give equal bits. An empty value means the same.
pub const MIXED: &str = "mixed";
/// Like `MIXED`. But if the job's rounds are reproducible, all gradients must have the fingerprint
/// of the first one.
pub const SAME: &str = "same";
/// One thread, and kernels that different processors have in common. Any machine may train.
pub const PORTABLE: &str = "portable";
/// The fastest kernels, also if they aren't deterministic. Any machine may train.
pub const ANY: &str = "any";
