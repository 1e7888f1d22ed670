//! A backup as one file: a tar file, which may be encrypted with age.

use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::iter::successors;
use std::path::{Path, PathBuf};

use age::x25519::Recipient;
use age::{DecryptError, Decryptor, Encryptor, Identity};
use raftgrid_dev_cluster::failure::{Failure, Result};
use structopt::StructOpt;
use tempfile::TempDir;

use super::backup::write_failed;
use super::backup_format::{ARTIFACTS, MANIFEST, STATE};
use super::backup_keys;

/// The first bytes of an encrypted file.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

// No doc comment: structopt would print it as the help of the command.
#[derive(Debug, StructOpt)]
pub(crate) struct Source {
    /// Directory or file that gridctl cluster backup made
    #[structopt(parse(from_os_str), value_name = "BACKUP")]
    pub(super) backup: PathBuf,
    /// File with the private key of an encrypted backup
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    identity: Option<PathBuf>,
}

impl Source {
    pub(super) fn identities(&self) -> Result<Vec<Box<dyn Identity>>> {
        self.identity.as_deref().map_or(Ok(Vec::new()), backup_keys::identities)
    }
}

/// Writes the backup in `folder` to the file `path`, encrypted if there are recipients. The caller
/// makes the file durable.
pub(super) fn pack(folder: &Path, path: &Path, recipients: &[Recipient]) -> io::Result<File> {
    let file = File::create(path)?;
    if recipients.is_empty() {
        return write_tar(folder, file);
    }
    let recipients = recipients.iter().map(|key| key as &dyn age::Recipient);
    let encryptor = Encryptor::with_recipients(recipients).map_err(|error| io::Error::other(error.to_string()))?;
    write_tar(folder, encryptor.wrap_output(file)?)?.finish()
}

fn write_tar<W: Write>(folder: &Path, output: W) -> io::Result<W> {
    let mut tar = tar::Builder::new(output);
    tar.append_path_with_name(folder.join(MANIFEST), MANIFEST)?;
    for name in [STATE, ARTIFACTS] {
        tar.append_dir_all(name, folder.join(name))?;
    }
    tar.into_inner()
}

/// The files of a backup.
pub(super) enum Opened {
    InPlace(PathBuf),
    Unpacked(TempDir),
}

impl Opened {
    pub(super) fn folder(&self) -> &Path {
        match self {
            Self::InPlace(folder) => folder.as_path(),
            Self::Unpacked(folder) => folder.path(),
        }
    }
}

/// Unpacks a file into a temporary directory below `parent`. A directory needs no unpacking.
pub(super) fn open(backup: &Path, identities: &[Box<dyn Identity>], parent: &Path) -> Result<Opened> {
    if backup.is_dir() {
        return Ok(Opened::InPlace(backup.to_path_buf()));
    }
    let mut archive = tar::Archive::new(plain_text(backup, identities)?);
    let folder =
        tempfile::Builder::new().prefix(".backup-").tempdir_in(parent).map_err(|error| write_failed(parent, &error))?;
    // tar stops at its end mark, but age notices a missing end only when it reads that far.
    match archive.unpack(folder.path()).and_then(|()| io::copy(&mut archive.into_inner(), &mut io::sink())) {
        Ok(_) => Ok(Opened::Unpacked(folder)),
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Err(write_failed(parent, &io::Error::from(error.kind())))
        }
        Err(error) => Err(corrupt(backup, &root_cause(&error))),
    }
}

fn plain_text(backup: &Path, identities: &[Box<dyn Identity>]) -> Result<Box<dyn Read>> {
    let name = backup.display();
    let unreadable =
        |error: io::Error| Failure::new(format!("failed to read the backup {name}: {error}"), "the path of a backup");
    let mut file = BufReader::new(File::open(backup).map_err(unreadable)?);
    if !file.fill_buf().map_err(unreadable)?.starts_with(AGE_MAGIC) {
        return Ok(Box::new(file));
    }
    if identities.is_empty() {
        return Err(Failure::new(format!("{name} is encrypted"), "--identity FILE, with its private key"));
    }
    let keys = identities.iter().map(|key| &**key as &dyn Identity);
    match Decryptor::new_buffered(file).and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(decrypted) => Ok(Box::new(decrypted)),
        Err(DecryptError::NoMatchingKeys) => {
            Err(Failure::new(format!("{name} is encrypted for another key"), "another --identity"))
        }
        Err(_) => Err(corrupt(backup, "its age header is invalid")),
    }
}

fn corrupt(backup: &Path, cause: &str) -> Failure {
    Failure::new(format!("{} is truncated or corrupt: {cause}", backup.display()), "another backup")
}

/// tar hides the cause behind the name of an entry, and may quote corrupt bytes.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let root = successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    root.to_string().replace(char::is_control, " ")
}
