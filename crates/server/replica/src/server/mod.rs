//! The replica as a whole: assembly, membership, backups and metrics.

pub(crate) mod assembly;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod gauges;
pub(crate) mod health;
pub(crate) mod leadership_transfer;
pub(crate) mod membership;
pub(crate) mod ready;
pub(crate) mod replica;
pub(crate) mod row_counts;
pub(crate) mod start;
pub(crate) mod stepped;
pub(crate) mod train_metrics;
