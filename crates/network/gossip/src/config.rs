//! The settings of gossip, and their checks.

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::key::Key;
use crate::limits::{SECRET_BYTES_MAX, SECRET_BYTES_MIN, TEXT_BYTES_MAX};
use crate::wire::is_address;

#[derive(Clone, Debug, Default)]
pub struct Config {
    /// host:port of the UDP socket. `None`: a free port, on the interface that leads to the seeds.
    pub listen: Option<String>,
    /// host:port of members. Their names are resolved again for each use.
    pub seeds: Vec<String>,
    /// A file with the secret of all members. `None`: only this user, on loopback.
    pub key_file: Option<PathBuf>,
    pub cluster_name: String,
}

/// Why gossip didn't start.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    #[error("invalid address {0:?} for gossip (example: 10.0.0.1:50051)")]
    Address(String),
    #[error("gossip with {0} needs --gossip-key-file, because the address isn't loopback")]
    KeyNeeded(String),
    #[error("failed to use --gossip-key-file {}: {cause}", .path.display())]
    KeyFile { path: PathBuf, cause: io::Error },
    #[error("gossip can't announce {0:?}, because it is longer than {TEXT_BYTES_MAX} bytes")]
    TooLong(String),
    #[error(
        "failed to find the address of this machine for gossip; check --gossip-seeds, or set \
         --gossip-addr to it"
    )]
    NoRoute,
    #[error("failed to start gossip on {address} (UDP): {cause}; check --gossip-addr")]
    Listen { address: String, cause: io::Error },
}

impl Config {
    /// Checks the form of the addresses, and reads the key file. Opens no port.
    pub fn check(&self) -> Result<(), GossipError> {
        self.checked_key().map(drop)
    }

    pub(crate) fn checked_key(&self) -> Result<Key, GossipError> {
        for address in self.listen.iter().chain(&self.seeds) {
            if !is_address(address) {
                return Err(GossipError::Address(address.clone()));
            }
            if self.key_file.is_none() && !is_loopback(address) {
                return Err(GossipError::KeyNeeded(address.clone()));
            }
        }
        let secret = match &self.key_file {
            Some(path) => read_secret(path)
                .map_err(|cause| GossipError::KeyFile { path: path.clone(), cause })?,
            None => Vec::new(),
        };
        Ok(Key::new(&secret, &self.cluster_name))
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
}

fn read_secret(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SECRET_BYTES_MAX).read_to_end(&mut bytes)?;
    // Editors add and remove the last newline.
    let secret = bytes.trim_ascii();
    if secret.len() < SECRET_BYTES_MIN {
        return Err(io::Error::other(format!(
            "it has fewer than {SECRET_BYTES_MIN} bytes; `openssl rand -hex 32` prints a key"
        )));
    }
    Ok(secret.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_other_than_loopback_need_a_long_key() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let checked = |listen: &str, seed: &str, key_file: Option<&Path>| {
            let listen = Some(listen.to_owned());
            let seeds = vec![seed.to_owned()];
            Config { listen, seeds, key_file: key_file.map(Path::to_owned), ..Config::default() }
                .check()
        };
        assert!(checked("[::1]:0", "localhost:1", None).is_ok());
        assert!(matches!(
            checked("0.0.0.0:1", "127.0.0.1:1", None),
            Err(GossipError::KeyNeeded(_))
        ));
        assert!(matches!(checked("127.0.0.1:1", "seed:1", None), Err(GossipError::KeyNeeded(_))));
        assert!(matches!(checked("127.0.0.1:1", "seed", None), Err(GossipError::Address(_))));
        for (length, is_valid) in [(SECRET_BYTES_MIN - 1, false), (SECRET_BYTES_MIN, true)] {
            std::fs::write(file.path(), "k".repeat(length) + "\n").expect("writable");
            assert_eq!(checked("0.0.0.0:1", "seed:1", Some(file.path())).is_ok(), is_valid);
        }
    }
}
