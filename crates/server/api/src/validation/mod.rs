//! Checks of a request before anything is proposed.

pub(crate) mod fail_fast;
pub(crate) mod inputs;
pub(crate) mod validate;
