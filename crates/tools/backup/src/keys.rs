//! Keys of encrypted backups, in the formats of [age](https://age-encryption.org). A recipient is a
//! public key, and an identity is a private key.

use std::fs::File;
use std::io::{BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use age::secrecy::ExposeSecret;
use age::x25519::{self, Recipient};
use age::{Identity, IdentityFile};
use raftgrid_terminal::failure::{Failure, Result};

/// Writes a new private key, and returns its public key. It never replaces a file, because backups
/// may depend on that key.
pub fn generate(path: &Path) -> Result<String> {
    let identity = x25519::Identity::generate();
    let recipient = identity.to_public().to_string();
    let written =
        File::options().write(true).create_new(true).mode(0o600).open(path).and_then(|mut file| {
            writeln!(file, "# public key: {recipient}\n{}", identity.to_string().expose_secret())?;
            file.sync_all()
        });
    written.map_err(|error| {
        Failure::new(format!("failed to create {}: {error}", path.display()), "another name")
    })?;
    Ok(recipient)
}

/// The error doesn't repeat the text, which may be a private key.
pub fn recipients(keys: &[String]) -> Result<Vec<Recipient>> {
    let invalid = |why: &str| {
        Failure::usage(
            format!("invalid public key for --recipient: {why}"),
            "what gridctl cluster backup-key printed (age1…)",
        )
    };
    keys.iter().map(|key| key.parse::<Recipient>().map_err(invalid)).collect()
}

/// Reads a file with one or more private keys.
pub fn identities(path: &Path) -> Result<Vec<Box<dyn Identity>>> {
    let unreadable = |cause: String| {
        Failure::new(
            format!("failed to read {}: {cause}", path.display()),
            "the file that gridctl cluster backup-key made",
        )
    };
    let file = File::open(path).and_then(|file| IdentityFile::from_buffer(BufReader::new(file)));
    file.map_err(|error| unreadable(error.to_string()))?
        .into_identities()
        .map_err(|error| unreadable(error.to_string()))
}
