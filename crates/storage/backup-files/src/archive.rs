//! A backup as one file: a tar file, which may be encrypted with age.

use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::iter::successors;
use std::path::{Path, PathBuf};

use age::x25519::Recipient;
use age::{DecryptError, Decryptor, Encryptor, Identity};
use tempfile::TempDir;

use crate::error::{BackupError, Result};
use crate::manifest::{ARTIFACTS, MANIFEST, STATE};

/// The first bytes of an encrypted file.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

/// Writes the backup in `folder` to the file `path`, encrypted if there are recipients. The caller
/// makes the file durable.
pub fn pack(folder: &Path, path: &Path, recipients: &[Recipient]) -> io::Result<File> {
    let file = File::create(path)?;
    if recipients.is_empty() {
        return write_tar(folder, file);
    }
    let recipients = recipients.iter().map(|key| key as &dyn age::Recipient);
    let encryptor = Encryptor::with_recipients(recipients)
        .map_err(|error| io::Error::other(error.to_string()))?;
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
pub enum Opened {
    InPlace(PathBuf),
    Unpacked(TempDir),
}

impl Opened {
    pub fn folder(&self) -> &Path {
        match self {
            Self::InPlace(folder) => folder.as_path(),
            Self::Unpacked(folder) => folder.path(),
        }
    }
}

/// Unpacks a file into a temporary directory below `parent`. A directory needs no unpacking.
pub fn open(backup: &Path, identities: &[Box<dyn Identity>], parent: &Path) -> Result<Opened> {
    if backup.is_dir() {
        return Ok(Opened::InPlace(backup.to_path_buf()));
    }
    let mut archive = tar::Archive::new(plain_text(backup, identities)?);
    let folder = tempfile::Builder::new()
        .prefix(".backup-")
        .tempdir_in(parent)
        .map_err(|error| BackupError::write(parent, &error))?;
    // tar stops at its end mark, but age notices a missing end only when it reads that far.
    match unpack(&mut archive, folder.path())
        .and_then(|()| io::copy(&mut archive.into_inner(), &mut io::sink()))
    {
        Ok(_) => Ok(Opened::Unpacked(folder)),
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Err(BackupError::write(parent, &io::Error::from(error.kind())))
        }
        Err(error) => Err(corrupt(backup, &root_cause(&error))),
    }
}

/// Accepts only files and folders. A link could make a later reader leave the backup.
fn unpack(archive: &mut tar::Archive<impl Read>, folder: &Path) -> io::Result<()> {
    // Nothing reads the times of the files, and an extreme one makes the library panic.
    archive.set_preserve_mtime(false);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            continue;
        }
        if !kind.is_file() && !kind.is_gnu_sparse() && !kind.is_dir() {
            return Err(io::Error::other("it has an entry that is neither a file nor a folder"));
        }
        // A folder without permissions could be neither filled nor deleted.
        if !kind.is_dir() && !entry.unpack_in(folder)? {
            return Err(io::Error::other("it has an entry outside its folder"));
        }
    }
    Ok(())
}

fn plain_text(backup: &Path, identities: &[Box<dyn Identity>]) -> Result<Box<dyn Read>> {
    let name = backup.display();
    let unreadable = |error: io::Error| {
        BackupError::new(
            format!("failed to read the backup {name}: {error}"),
            "the path of a backup",
        )
    };
    let mut file = BufReader::new(File::open(backup).map_err(unreadable)?);
    if !file.fill_buf().map_err(unreadable)?.starts_with(AGE_MAGIC) {
        return Ok(Box::new(file));
    }
    if identities.is_empty() {
        return Err(BackupError::new(
            format!("{name} is encrypted"),
            "--identity FILE, with its private key",
        ));
    }
    let keys = identities.iter().map(|key| &**key as &dyn Identity);
    match Decryptor::new_buffered(file).and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(decrypted) => Ok(Box::new(decrypted)),
        Err(DecryptError::NoMatchingKeys) => Err(BackupError::new(
            format!("{name} is encrypted for another key"),
            "another --identity",
        )),
        Err(_) => Err(corrupt(backup, "its age header is invalid")),
    }
}

fn corrupt(backup: &Path, cause: &str) -> BackupError {
    BackupError::new(
        format!("{} is truncated or corrupt: {cause}", backup.display()),
        "another backup",
    )
}

/// tar hides the cause behind the name of an entry, and may quote corrupt bytes.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let root = successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    root.to_string().replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_entries_are_ignored() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o600);
        header.set_size(2);
        header.set_mtime(1 << 63);
        tar.append_data(&mut header, MANIFEST, &b"{}"[..]).expect("in memory");
        std::fs::write(folder.path().join("b.tar"), tar.into_inner().expect("in memory"))
            .expect("writable");
        let opened =
            open(&folder.path().join("b.tar"), &[], folder.path()).expect("it is a valid tar file");
        assert_eq!(std::fs::read(opened.folder().join(MANIFEST)).expect("it was unpacked"), b"{}");
    }

    #[test]
    fn a_file_with_a_link_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        for kind in [tar::EntryType::Symlink, tar::EntryType::Link] {
            let mut tar = tar::Builder::new(Vec::new());
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(0);
            tar.append_link(&mut header, MANIFEST, "/dev/zero").expect("in memory");
            std::fs::write(folder.path().join("b.tar"), tar.into_inner().expect("in memory"))
                .expect("writable");
            let refusal = open(&folder.path().join("b.tar"), &[], folder.path())
                .err()
                .expect("it has a link");
            assert!(refusal.cause.contains("neither a file nor a folder"), "{refusal}");
        }
    }
}
