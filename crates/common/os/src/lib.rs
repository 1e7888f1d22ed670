//! Services of the operating system, in the form that our crates need.

pub mod clock;
pub mod durable;
pub mod pool;
