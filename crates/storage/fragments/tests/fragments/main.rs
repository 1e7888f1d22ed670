//! Tests of artifact files and their erasure code.

mod coding;
mod fragments;
mod recycled_files;
mod rotten;
mod stripes;
