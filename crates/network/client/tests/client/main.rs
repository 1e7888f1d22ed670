//! Tests of the client with scripted replicas.

mod balance;
mod endpoints;
