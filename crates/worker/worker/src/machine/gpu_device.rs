//! The description of one GPU.

#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
