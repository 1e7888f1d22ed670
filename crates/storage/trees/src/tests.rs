//! Tests of whole transfers, against a cluster in memory.

mod cluster;
mod formats;
mod transfers;
