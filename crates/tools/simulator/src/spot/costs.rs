//! How long the parts of a training take.

/// Bytes of a weight or of a gradient's value.
const VALUE_BYTES: f64 = 4.0;
/// Bytes of Adam's two moments.
const STATE_BYTES: f64 = 8.0;
/// Each of three replicas receives a third of the states, and one half of each other state.
const SHARE_OF_A_REPLICA: f64 = 2.0 / 3.0;
/// The default of `every`.
pub(super) const UPDATES_PER_STEP: u64 = 50;
/// The calls and commits of a round, whatever its size.
const COMMIT_MS: u64 = 50;

/// The size of a training, and the speed of its machines. Only links limit a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    pub shards: u32,
    pub parameters: f64,
    /// Of the link of each worker and replica.
    pub bits_per_s: f64,
    pub step_ms: u64,
    /// From the start of a trainer until it asks for a step.
    pub start_ms: u64,
    /// The script is a plain loop, and the job has `--elastic`.
    pub is_elastic: bool,
}

impl Costs {
    /// A reduce-scatter and an all-gather each move about one model over each link.
    pub(super) fn sync_ms(&self) -> u64 {
        2 * self.model_ms() + COMMIT_MS
    }

    pub(super) fn model_ms(&self) -> u64 {
        self.transfer_ms(VALUE_BYTES)
    }

    pub(super) fn state_download_ms(&self) -> u64 {
        self.transfer_ms(STATE_BYTES)
    }

    /// The states of all shards share the links of the replicas.
    pub(super) fn state_upload_ms(&self) -> u64 {
        self.transfer_ms(STATE_BYTES * (SHARE_OF_A_REPLICA * f64::from(self.shards)).max(1.0))
    }

    fn transfer_ms(&self, bytes_per_parameter: f64) -> u64 {
        (8_000.0 * bytes_per_parameter * self.parameters / self.bits_per_s).ceil() as u64
    }
}
