//! The three lengths of each part.

use std::str::FromStr;

use anyhow::{Error, bail};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// For the tests.
    Short,
    /// For the campaigns. Each takes at most about 15 minutes on two cores.
    Normal,
    /// For a release.
    Long,
}

impl Length {
    /// Returns the value for this length.
    pub fn pick<T>(self, short: T, normal: T, long: T) -> T {
        match self {
            Self::Short => short,
            Self::Normal => normal,
            Self::Long => long,
        }
    }
}

impl FromStr for Length {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "short" => Ok(Self::Short),
            "normal" => Ok(Self::Normal),
            "long" => Ok(Self::Long),
            _ => bail!("invalid length {text:?} (use short, normal or long)"),
        }
    }
}
