//! Values of `TrainSpec.aggregators`.

/// The replicas store each gradient, and the leader sums them. An empty value means the same.
pub const REPLICAS: &str = "replicas";
/// The workers keep their gradients, and sum them in slices.
pub const WORKERS: &str = "workers";
