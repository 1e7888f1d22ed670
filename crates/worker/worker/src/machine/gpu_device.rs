//! The description of one GPU, and what its driver says of it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// Its number in nvidia-smi, which counts in the order of the bus.
    pub index: u32,
    /// Its UUID, or the index if it has none. CUDA_VISIBLE_DEVICES accepts both.
    pub id: String,
    /// Name that the driver reports.
    pub model: String,
    /// The GPU's own memory.
    pub memory_bytes: u64,
}

/// One card at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) gpu: Gpu,
    /// As in the kernel's log, such as `0000:3b:00`; "" if the driver doesn't say it.
    pub(crate) bus_address: String,
    /// The driver can't open it, so only its index is known.
    pub(crate) is_lost: bool,
    /// What the driver says against the hardware.
    pub(crate) fault: Option<String>,
    /// The mode that excludes tasks.
    pub(crate) wrong_mode: Option<String>,
    /// The share of the time in which a kernel ran.
    pub(crate) percent: Option<u32>,
    pub(crate) used_bytes: u64,
    /// The part of `used_bytes` that belongs to programs that compute.
    pub(crate) compute_bytes: u64,
}

/// The answer of the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Survey {
    NoLibrary,
    /// The library is there, but not the kernel's module.
    NotLoaded,
    Failed(String),
    Cards(Vec<Reading>),
}
