//! Clocks, threads and files, in the form that our crates need.

pub mod clock;
pub mod digest;
pub mod durable;
pub mod parallel;
pub mod pool;
