//! Tests of calls over real connections.

mod answer;
mod memory;
mod message_size;
