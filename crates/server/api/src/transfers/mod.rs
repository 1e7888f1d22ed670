//! Bytes that are too large for one message or for the log.

pub(crate) mod chunks;
pub(crate) mod values;
