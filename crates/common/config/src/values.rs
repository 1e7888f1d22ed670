//! Types for the values of settings.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::{InvalidValue, duration, size};

/// Why a text has the wrong form for its setting. The error of the setting adds key, text and
/// source.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

impl Malformed {
    pub fn new(cause: impl fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

/// A [duration], in whole milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Millis(pub u64);

impl FromStr for Millis {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        duration::parse_ms(text).map(Self)
    }
}

impl From<Millis> for Duration {
    fn from(Millis(ms): Millis) -> Self {
        Self::from_millis(ms)
    }
}

/// A [duration] after which data is deleted, in whole milliseconds. Its text needs a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age(pub u64);

impl FromStr for Age {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        duration::parse_with_unit(text).map(|age| Self(age.as_millis() as u64))
    }
}

/// A [size].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bytes(pub u64);

impl FromStr for Bytes {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        size::parse(text).map(Self)
    }
}

/// The timing of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// One machine.
    Local,
    /// One data centre.
    Lan,
    /// Several regions.
    Wan,
}

impl FromStr for Preset {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        match text {
            "local" => Ok(Self::Local),
            "lan" => Ok(Self::Lan),
            "wan" => Ok(Self::Wan),
            _ => Err(Malformed::new("presets are local, lan and wan")),
        }
    }
}

/// `HOST:PORT`. The host is not resolved, and an IPv6 address keeps its brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    pub host: String,
    pub port: u16,
}

impl HostPort {
    pub fn is_loopback(&self) -> bool {
        raftgrid_base::is_loopback_host(&self.host)
    }
}

impl FromStr for HostPort {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let Some((host, port)) = text.rsplit_once(':').filter(|(host, _)| !host.is_empty()) else {
            return Err(Malformed::new("expected HOST:PORT"));
        };
        let port =
            port.parse().map_err(|_| Malformed::new("the port must be a number below 65536"))?;
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.host, self.port)
    }
}

/// The address of a port that can be turned off: `HOST:PORT`, or `off` for `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPortOrOff(pub Option<HostPort>);

impl FromStr for HostPortOrOff {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        if matches!(text, "off" | "") {
            return Ok(Self(None));
        }
        text.parse()
            .map(|address| Self(Some(address)))
            .map_err(|_| Malformed::new("expected HOST:PORT, or off"))
    }
}
