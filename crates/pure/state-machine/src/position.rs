//! Positions of commands in the log.

use std::fmt;

use crate::limits::COMMANDS_PER_ENTRY_MAX;

/// The index of an entry and the number of a command in it, packed as index · 2¹⁶ + number. 0 means
/// none.
///
/// Positions are unique and rise. Lease epochs, revisions, artifact ids and incarnations are
/// positions, so they need no counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(u64);

impl Position {
    /// `ordinal` must be below 2¹⁶ and `index` below 2⁴⁸. At a million entries per second, the
    /// index lasts for nine years.
    pub fn new(index: u64, ordinal: u64) -> Self {
        assert!(ordinal < COMMANDS_PER_ENTRY_MAX, "an ordinal has 16 bits");
        assert!(index < 1 << 48, "an index has 48 bits");
        Self(index << 16 | ordinal)
    }

    /// The packed number, as in rows and messages.
    pub fn get(self) -> u64 {
        self.0
    }

    /// Log index of the entry.
    pub fn index(self) -> u64 {
        self.0 >> 16
    }

    /// Number of the command in the entry, from 0.
    pub fn ordinal(self) -> u64 {
        self.0 & 0xffff
    }
}

impl From<u64> for Position {
    fn from(packed: u64) -> Self {
        Self(packed)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index(), self.ordinal())
    }
}
