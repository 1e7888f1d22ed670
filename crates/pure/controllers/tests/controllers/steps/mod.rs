//! Tests `Control` with scripted inputs and rows, and checks its actions.

mod cluster;
mod deadlines;
mod endings;
mod gangs;
mod job_retention;
mod jobs;
mod leases;
mod liveness;
mod loose_rounds;
mod moves;
mod races;
mod rounds;
mod scheduler;
mod shards;
mod stragglers;
mod suspects;
mod world;
