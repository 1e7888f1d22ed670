//! A gradient on its way from a simulated trainer to a replica. The checks read it, too.

use crate::train_scenario::Payload;

/// The upload of a gradient.
#[derive(Clone, Debug)]
pub struct Push {
    pub job: String,
    pub round: u64,
    pub shard: u32,
    /// Of the model that it was computed from.
    pub model_blake3: [u8; 32],
    /// BLAKE3 of the gradient.
    pub digest: [u8; 32],
    pub payload: Payload,
    /// An earlier push for this shard was acknowledged.
    pub is_repeat: bool,
    /// The trainer holds the bytes, and sends only the digest.
    pub is_offer: bool,
    pub bytes: Vec<u8>,
    pub weight: f64,
    /// The newest stored state of its shard. "": none.
    pub state_artifact: String,
    /// Steps since that state, with this one.
    pub replayed_rounds: u32,
}
