//! What the tests of several crates share. Only dev-dependencies name this crate.

mod proxy;

pub use proxy::Proxy;
