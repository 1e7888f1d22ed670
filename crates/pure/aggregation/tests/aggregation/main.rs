//! Tests of the public functions of `raftgrid-aggregation`, in one binary.

mod common;
mod encoder;
mod golden;
mod properties;
mod rounding;
mod slices;
mod strategies;
mod strategy_properties;
mod streams;
mod validation;
