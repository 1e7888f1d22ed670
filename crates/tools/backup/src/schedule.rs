//! Adds verified backups to a directory, and deletes old ones.
//!
//! A file gets the name of a backup only after it is verified and durable. So the directory is the
//! only state, and the process can be killed at any time.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use age::x25519::{Identity, Recipient};
use raftgrid_backup_files::{Manifest, pack};
use raftgrid_base::Backoff;
use raftgrid_client::Client;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;
use time::OffsetDateTime;

use crate::copy::{make, write_failed};
use crate::scratch::Scratch;
use crate::verify::verify;

/// Pause after a scheduled backup failed. It doubles with each failure, up to `--every`.
const BACKUP_RETRY: Backoff = Backoff { first_ms: 10_000, max_ms: u64::MAX };

/// The backup that is being made.
const INCOMPLETE: &str = ".incomplete";
const LOCK: &str = ".lock";

/// Backups at an interval.
pub struct Schedule<'a> {
    pub folder: &'a Path,
    /// Time from the end of one backup to the start of the next.
    pub every: Duration,
    pub keep: NonZeroUsize,
    pub recipients: &'a [Recipient],
    /// Gets the time of the last backup, for Prometheus.
    pub metrics_file: Option<&'a Path>,
    /// Makes a client for each backup, because its credentials may have been replaced.
    pub connect: &'a dyn Fn() -> Result<Client>,
}

/// A backup in the directory.
struct Stored {
    /// Orders the backups, even if the clock jumps.
    number: u64,
    path: PathBuf,
    written: SystemTime,
}

impl Schedule<'_> {
    /// Calls `added` after each backup. Returns only if it can't start.
    pub fn run(
        &self,
        scratch: &Scratch,
        output: Output,
        added: impl Fn(&Path, &Manifest),
    ) -> Result<()> {
        let _lock = self.lock()?;
        let newest = self.stored()?.pop().map_or(UNIX_EPOCH, |newest| newest.written);
        self.write_metrics(newest)?;
        // A restart continues the schedule. Otherwise many restarts would replace all old backups.
        let mut pause = self.every.saturating_sub(newest.elapsed().unwrap_or_default());
        let mut failures = 0_u32;
        loop {
            sleep(pause);
            match self.add(output, scratch) {
                Ok((path, made)) => {
                    for failure in [self.write_metrics(SystemTime::now()), self.prune()]
                        .into_iter()
                        .filter_map(Result::err)
                    {
                        output.note(format!("warning: {failure}"));
                    }
                    added(&path, &made);
                    pause = self.every;
                    failures = 0;
                }
                Err(failure) => {
                    // It may not exist. If it stays, the next attempt overwrites it.
                    let _ = fs::remove_file(self.folder.join(INCOMPLETE));
                    pause = BACKUP_RETRY.delay(failures).min(self.every);
                    failures = failures.saturating_add(1);
                    output.note(format!("the backup failed, next attempt in {pause:?}: {failure}"));
                }
            }
        }
    }

    fn lock(&self) -> Result<File> {
        let file =
            fs::create_dir_all(self.folder).and_then(|()| File::create(self.folder.join(LOCK)));
        let file = file.map_err(|error| write_failed(self.folder, &error))?;
        file.try_lock().map_err(|error| {
            let cause = format!("failed to lock {}: {error}", self.folder.display());
            Failure::new(
                cause,
                "stop the other gridctl that makes backups there, or use another directory",
            )
        })?;
        Ok(file)
    }

    /// Makes a backup, verifies the written file, and only then names it.
    fn add(&self, output: Output, scratch: &Scratch) -> Result<(PathBuf, Manifest)> {
        let number = self.stored()?.last().map_or(1, |newest| newest.number.saturating_add(1));
        let encrypted = !self.recipients.is_empty();
        let path = self.folder.join(name(number, OffsetDateTime::now_utc(), encrypted));
        let part = self.folder.join(INCOMPLETE);
        // One more key lets this function decrypt the file. It is never stored.
        let own_key = Identity::generate();
        let mut recipients = self.recipients.to_vec();
        recipients.extend(encrypted.then(|| own_key.to_public()));
        let file = {
            let plain = scratch.subfolder()?;
            make(output, &(self.connect)()?, plain.path())?;
            pack(plain.path(), &part, &recipients).map_err(|error| write_failed(&part, &error))?
        };
        let made = verify(&part, &[Box::new(own_key) as Box<dyn age::Identity>], scratch, output)?;
        raftgrid_os::durable::persist(&file, &part, &path)
            .map_err(|error| write_failed(&path, &error))?;
        Ok((path, made))
    }

    fn prune(&self) -> Result<()> {
        for old in self.stored()?.iter().rev().skip(self.keep.get()) {
            fs::remove_file(&old.path).map_err(|error| {
                Failure::new(
                    format!("failed to delete {}: {error}", old.path.display()),
                    "delete it by hand",
                )
            })?;
        }
        Ok(())
    }

    /// The backups, oldest first.
    fn stored(&self) -> Result<Vec<Stored>> {
        let unreadable = |error: io::Error| {
            Failure::new(
                format!("failed to list {}: {error}", self.folder.display()),
                "check its disk",
            )
        };
        let mut stored = Vec::new();
        for entry in fs::read_dir(self.folder).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            if let Some(number) = entry.file_name().to_str().and_then(number_in) {
                let written =
                    entry.metadata().and_then(|about| about.modified()).map_err(unreadable)?;
                stored.push(Stored { number, path: entry.path(), written });
            }
        }
        stored.sort_by_key(|backup| backup.number);
        Ok(stored)
    }

    fn write_metrics(&self, newest: SystemTime) -> Result<()> {
        let Some(path) = self.metrics_file else { return Ok(()) };
        let folder = self.folder.display().to_string().replace(['\\', '"', '\n'], "_");
        let gauge = |name: &str, help: &str, value: Duration| {
            format!(
                "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{folder=\"{folder}\"}} {}\n",
                value.as_secs()
            )
        };
        let since_epoch = newest.duration_since(UNIX_EPOCH).unwrap_or_default();
        let text = [
            gauge(
                "raftgrid_backup_last_success_seconds",
                "Unix time of the newest verified backup, or 0.",
                since_epoch,
            ),
            gauge("raftgrid_backup_interval_seconds", "Time between backups.", self.every),
        ];
        replace_public(path, &text.concat()).map_err(|error| write_failed(path, &error))
    }
}

/// Replaces a file that all users can read, despite the umask: node_exporter has its own user.
fn replace_public(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_added_extension("new");
    let mut file = File::create(&new)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())?;
    raftgrid_os::durable::persist(&file, &new, path)
}

/// `backup-000012-20260131T060000Z.tar.age`.
fn name(number: u64, now: OffsetDateTime, encrypted: bool) -> String {
    let date = format!("{:04}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
    let time = format!("{:02}{:02}{:02}", now.hour(), now.minute(), now.second());
    format!("backup-{number:06}-{date}T{time}Z.tar{}", if encrypted { ".age" } else { "" })
}

/// Returns None unless `name` is one that the schedule gives. Other files are never deleted.
fn number_in(name: &str) -> Option<u64> {
    let tar = name.strip_suffix(".age").unwrap_or(name);
    let (number, time) = tar.strip_prefix("backup-")?.strip_suffix("Z.tar")?.split_once('-')?;
    let shape = time.replace(|c: char| c.is_ascii_digit(), "0");
    number.parse().ok().filter(|_| shape == "00000000T000000")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_schedule_count_as_backups() {
        assert_eq!(
            name(12, OffsetDateTime::UNIX_EPOCH, true),
            "backup-000012-19700101T000000Z.tar.age"
        );
        for (number, encrypted) in [(1, false), (1_000_000, true)] {
            assert_eq!(
                number_in(&name(number, OffsetDateTime::UNIX_EPOCH, encrypted)),
                Some(number)
            );
        }
        for other in [
            INCOMPLETE,
            "backup-1.tar",
            "backup-1-XYZ.tar",
            "backup-000012-19700101T000000Z.tar.age.keep",
        ] {
            assert_eq!(number_in(other), None, "{other}");
        }
    }
}
