//! Deliberate bugs (mutants), planted to test whether the simulator detects them (the campaign
//! `mutants`).
//!
//! The feature `mutants` compiles them in; no released program has it. Without the feature, `on` is
//! constant and the planted code is removed. The simulator's `mutants.rs` lists them.

#[cfg(feature = "mutants")]
mod switch {
    use std::sync::{PoisonError, RwLock};

    static ACTIVE: RwLock<&str> = RwLock::new("");

    /// Returns whether mutant `name` is active.
    pub fn on(name: &str) -> bool {
        *ACTIVE.read().unwrap_or_else(PoisonError::into_inner) == name
    }

    /// Activates mutant `name` for the whole process, and deactivates the previous one. ""
    /// activates none.
    pub fn set(name: &'static str) {
        *ACTIVE.write().unwrap_or_else(PoisonError::into_inner) = name;
    }
}

#[cfg(feature = "mutants")]
pub use switch::{on, set};

/// Always false: this program has no mutants.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn on(_name: &str) -> bool {
    false
}
