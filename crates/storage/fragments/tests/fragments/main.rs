//! Tests of artifact files and their erasure code.

mod coding;
mod fragments;
mod removal;
mod rotten;
mod stripes;
