//! Tests of the mirror, in a directory and in an S3-compatible bucket.

mod bucket;
mod directory;
mod world;
