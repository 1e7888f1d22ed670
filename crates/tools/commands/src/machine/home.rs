//! The folder with the settings, keys and data of this machine.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use raftgrid_local_cluster::state::absolute;
use raftgrid_os::durable::replace_private;
use raftgrid_terminal::failure::{Failure, Result};

use super::record::{FORMAT, Machine, Program, Stage};
use crate::access::lookup::path_variable;
use crate::global_options::Global;

const RECORD: &str = "machine.json";
const WORKER_LOG: &str = "log";
const REPLICA_LOG: &str = "replica.log";
/// The variables of its services.
pub(super) const ENVIRONMENT: &str = "environment";
/// The access file of the machine's user.
pub(super) const ACCESS: &str = "access.json";
pub(super) const REPLICA_SETTINGS: &str = "controld.toml";
pub(super) const WORKER_SETTINGS: &str = "worker.toml";
pub(super) const SECRETS_KEY: &str = "secrets.key";
pub(super) const CERTIFICATES: &str = "certs";
pub(super) const REPLICA_DATA: &str = "replica";
pub(super) const WORKER_DATA: &str = "worker";
pub(super) const PYTHON: &str = "python";

/// The folder, locked against other commands. If it is empty at the end, it is removed.
pub(super) struct Home {
    folder: PathBuf,
    _lock: File,
}

impl Home {
    /// Takes `--dir`, or else `raftgrid` in the user's folder for data. Creates it if necessary.
    pub(super) fn open(global: &Global) -> Result<Self> {
        let in_home = || path_variable("HOME").map(|home| home.join(".local/share"));
        let default = || Some(path_variable("XDG_DATA_HOME").or_else(in_home)?.join("raftgrid"));
        let folder = global.dir.clone().or_else(default);
        let folder = folder.ok_or_else(|| Failure::usage("HOME is not set", "--dir DIR"))?;
        let folder = absolute(&folder)?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
        let lock = created.and_then(|()| File::open(&folder)).map_err(failed(&folder))?;
        // Its files name programs to run.
        let about = lock.metadata().map_err(failed(&folder))?;
        if about.uid() != rustix::process::geteuid().as_raw() || about.mode() & 0o022 != 0 {
            let cause = format!("{} is not yours, or others may write it", folder.display());
            return Err(Failure::new(cause, "another --dir"));
        }
        lock.try_lock().map_err(|_| {
            let cause = format!("another gridctl is changing {}", folder.display());
            Failure::new(cause, "the same command after its end")
        })?;
        Ok(Self { folder, _lock: lock })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub(super) fn log(&self, program: Program) -> PathBuf {
        self.path(match program {
            Program::Replica => REPLICA_LOG,
            Program::Worker => WORKER_LOG,
        })
    }

    /// Returns `None` if the machine is in no cluster. The folder is empty then.
    pub(super) fn load(&self) -> Result<Option<Machine>> {
        let path = self.path(RECORD);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return self.check_is_empty(),
            read => read.map_err(failed(&path))?,
        };
        let unreadable = |error: serde_json::Error| failed(&path)(error.into());
        let record: serde_json::Value = serde_json::from_slice(&bytes).map_err(unreadable)?;
        if let Some(format) = record["format"].as_u64().filter(|format| *format > FORMAT) {
            let cause = format!(
                "{} has format {format}, and this release knows formats up to {FORMAT}",
                path.display()
            );
            return Err(Failure::new(cause, "the release that has written it, or a newer one"));
        }
        let mut machine: Machine = serde_json::from_value(record).map_err(unreadable)?;
        // Format 1 has a single process.
        if machine.replica_id.is_none() && machine.worker_process.is_none() {
            machine.worker_process = machine.replica_process.take();
        }
        if machine.stage != Stage::Preparing {
            return Ok(Some(machine));
        }
        self.clear().map(|()| None)
    }

    /// `clear` must never meet the files of others.
    fn check_is_empty(&self) -> Result<Option<Machine>> {
        let mut entries = fs::read_dir(&self.folder).map_err(failed(&self.folder))?;
        let unfinished_record = format!("{RECORD}.new");
        if entries.all(|entry| entry.is_ok_and(|it| it.file_name() == *unfinished_record)) {
            return Ok(None);
        }
        let cause = format!("{} has files that gridctl didn't make", self.folder.display());
        Err(Failure::new(cause, "--dir with a new folder"))
    }

    pub(super) fn save(&self, machine: &Machine) -> Result<()> {
        self.write(RECORD, &serde_json::to_string_pretty(machine).expect("plain data"))
    }

    pub(super) fn read(&self, name: &str) -> Result<String> {
        let path = self.path(name);
        fs::read_to_string(&path).map_err(failed(&path))
    }

    /// Replaces a file durably. Only this user can read it.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path(name);
        let parent = path.parent().expect("it is in the folder");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(parent);
        created.and_then(|()| replace_private(&path, text.as_bytes())).map_err(failed(&path))
    }

    /// Removes a file or a folder, if it exists.
    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let path = self.path(name);
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed(&path)),
        }
    }

    /// Moves those of these files and folders that exist into a new folder, and returns that.
    pub(super) fn set_aside(&self, names: &[&str]) -> Result<PathBuf> {
        let aside = self.path(&format!("old-{}", raftgrid_os::clock::unix_time().as_millis()));
        DirBuilder::new().mode(0o700).create(&aside).map_err(failed(&aside))?;
        for name in names.iter().filter(|name| self.path(name).exists()) {
            fs::rename(self.path(name), aside.join(name)).map_err(failed(&aside))?;
        }
        Ok(aside)
    }

    /// Renames a folder, durably.
    pub(super) fn take_in(&self, source: &Path, name: &str) -> Result<()> {
        let renamed = fs::rename(source, self.path(name));
        renamed.and_then(|()| File::open(&self.folder)?.sync_all()).map_err(failed(source))
    }

    /// Removes everything. The record goes last, because it shows that the files are ours.
    pub(super) fn clear(&self) -> Result<()> {
        for entry in fs::read_dir(&self.folder).map_err(failed(&self.folder))? {
            let name = entry.map_err(failed(&self.folder))?.file_name();
            if name != RECORD {
                self.remove(&name.to_string_lossy())?;
            }
        }
        self.remove(RECORD)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _has_files = fs::remove_dir(&self.folder);
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let cause = format!("failed to use {}: {error}", path.display());
        Failure::new(cause, "more free space there, or another --dir")
    }
}
