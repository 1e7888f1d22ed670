//! Virtual environments of jobs.
//!
//! There is one environment for each combination of group, packages and Python on a machine. It
//! serves one job at a time: the job's attempts share it, and other jobs get a copy, `HASH-1`. The
//! least recently used ones are removed.
//!
//! The programs of an environment contain its path, so it is built in its final place. It is
//! complete once it has a marker file, which is renamed into place last. An environment without the
//! marker is built again.
//!
//! A task can change its environment, and file modes don't stop root. So the marker has a
//! fingerprint of the files, and a changed environment is built again. While it is in use, later
//! attempts get a copy, too. If tasks have their own user, it builds the environment, and can only
//! read it afterwards.
//!
//! Files in the folder: `HASH/` is the environment. `HASH.lock` is locked exclusively to build or
//! remove it, and shared to use it. `HASH.job` names a job, and that job's attempts lock it shared.
//! This works across the workers of a machine.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_proto::exit_code;
use rustix::fs::{FlockOperation, flock};
use sha2::{Digest, Sha256};

use super::folders;
use crate::limits::{VENV_PROBE_MS, VENVS_KEPT};
use crate::machine::probe;
use crate::machine::task_user::{self, TaskUser};
use crate::process::environment::{Variables, inherited};
use crate::process::helper::{Helper, Run};
use crate::process::task_data::{SetupError, os_error};

const MARKER: &str = "raftgrid-complete";
/// Locked while an attempt reads or changes which job has an environment.
const CLAIMS_LOCK: &str = "claims.lock";
/// Copies of one environment.
const COPIES_MAX: usize = 256;
/// Attempts to lock a copy for a build. After them, a running task must have the lock.
const LOCK_TRIES_MAX: usize = 10;
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Asks the machine's interpreter for its version and the folders of its packages.
const ASK: &str = "\
import site, sys
print(sys.version.replace(chr(10), ' '))
print(sys.prefix)
for path in site.getsitepackages():
    print(path)
";
/// Writes a `.pth` file that adds the folders of its argument after the environment's own packages.
/// Their own `.pth` files count, too, because raftgrid may be installed as editable.
const ADD_PACKAGES: &str = "\
import pathlib, sys, sysconfig
lines = [f'import site; site.addsitedir({path!r})' + chr(10) for path in sys.argv[1].splitlines()]
pathlib.Path(sysconfig.get_path('purelib'), 'zz-raftgrid-machine.pth').write_text(''.join(lines))
";

/// Installs packages into the environment with this folder.
pub(crate) type Install<'a> = &'a dyn Fn(&Path, Run<'_>) -> Result<(), SetupError>;

/// The environment that a task asks for.
pub(crate) struct VenvRequest<'a> {
    /// Differs if `install` has another result.
    pub(crate) packages: &'a str,
    pub(crate) install: Install<'a>,
    /// The programs that build the environment run here.
    pub(crate) folder: &'a Path,
    /// Id of the task's job. It is empty for tasks without a job, so they share an environment.
    pub(crate) job: &'a str,
    /// The task's group. A package can run any code while it is installed, so groups share nothing.
    pub(crate) group: &'a str,
    /// Runs the programs that build the environment. Other users can't read it.
    pub(crate) user: Option<&'a TaskUser>,
}

/// The virtual environments in one folder.
pub(crate) struct Venvs {
    folder: PathBuf,
    python: String,
    /// By the user that was asked. Its tasks can forge the answer, so no other user may get it.
    identities: Mutex<BTreeMap<Option<u32>, Identity>>,
}

#[derive(Clone, Debug)]
struct Identity {
    text: String,
    packages: Vec<String>,
    /// The machine's settings for pip, such as `index-url`.
    pip_settings: Variables,
}

/// An environment in use. It isn't removed before this is dropped.
#[derive(Debug)]
pub(crate) struct Venv {
    folder: PathBuf,
    _lock: File,
    _claim: Claim,
}

/// Keeps other jobs out of an environment.
#[derive(Debug)]
struct Claim(File);

impl Drop for Claim {
    fn drop(&mut self) {
        // Closing is not enough while another thread starts a process, which has the file open,
        // too.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl Venv {
    /// Path of its interpreter.
    pub(crate) fn python(&self) -> String {
        self.folder.join("bin/python").to_string_lossy().into_owned()
    }

    #[cfg(test)]
    fn folder(&self) -> &Path {
        &self.folder
    }
}

impl Venvs {
    pub(crate) fn new(folder: PathBuf, python: String) -> Self {
        Self { folder, python, identities: Mutex::default() }
    }

    /// The machine's interpreter.
    pub(crate) fn python(&self) -> &str {
        &self.python
    }

    /// Returns 11 for Python 3.11, and 0 if the interpreter's answer has no such version.
    pub(crate) fn python_minor(&self, user: Option<&TaskUser>) -> Result<u32, SetupError> {
        let version = self.identity(user)?.text;
        Ok(version.split('.').nth(1).and_then(|minor| minor.parse().ok()).unwrap_or(0))
    }

    pub(crate) fn pip_settings(&self, user: Option<&TaskUser>) -> Result<Variables, SetupError> {
        Ok(self.identity(user)?.pip_settings)
    }

    /// Returns the environment and builds it first if necessary. `stopped` ends the wait for
    /// another attempt that is building it.
    pub(crate) fn get(
        &self,
        wanted: &VenvRequest<'_>,
        stopped: &dyn Fn() -> bool,
        run: Run<'_>,
    ) -> Result<Venv, SetupError> {
        let identity = self.identity(wanted.user)?;
        fs::create_dir_all(&self.folder).map_err(os_error("create the folder of environments"))?;
        let hash = name(wanted, &identity);
        for copy in 0..COPIES_MAX {
            let name = if copy == 0 { hash.clone() } else { format!("{hash}-{copy}") };
            if let Some(venv) = self.get_copy(&name, &identity, wanted, stopped, &mut *run)? {
                return Ok(venv);
            }
        }
        Err(SetupError::new(
            exit_code::TRY_AGAIN,
            "running tasks use all copies of the environment",
        ))
    }

    fn open_lock(&self, name: &str) -> io::Result<File> {
        File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(self.folder.join(name))
    }

    /// Reserves a copy for `job`. Returns `None` if another job uses it.
    fn claim(
        &self,
        name: &str,
        job: &str,
        stopped: &dyn Fn() -> bool,
    ) -> Result<Option<Claim>, SetupError> {
        let claims = self.open_lock(CLAIMS_LOCK).map_err(os_error("lock an environment"))?;
        lock_until_stopped(&claims, FlockOperation::NonBlockingLockExclusive, stopped)?;
        let name = format!("{name}.job");
        let claim = Claim(self.open_lock(&name).map_err(os_error("lock an environment"))?);
        let path = self.folder.join(name);
        if flock(&claim.0, FlockOperation::NonBlockingLockExclusive).is_ok() {
            fs::write(path, job).map_err(os_error("reserve an environment"))?;
        } else if fs::read_to_string(path).map_err(os_error("reserve an environment"))? != job {
            return Ok(None);
        }
        lock_until_stopped(&claim.0, FlockOperation::NonBlockingLockShared, stopped)?;
        Ok(Some(claim))
    }

    /// Returns `None` if another job uses this copy, or if it was changed and is still in use.
    fn get_copy(
        &self,
        name: &str,
        identity: &Identity,
        wanted: &VenvRequest<'_>,
        stopped: &dyn Fn() -> bool,
        run: Run<'_>,
    ) -> Result<Option<Venv>, SetupError> {
        let folder = self.folder.join(name);
        let Some(claim) = self.claim(name, wanted.job, stopped)? else { return Ok(None) };
        let lock =
            self.open_lock(&format!("{name}.lock")).map_err(os_error("lock an environment"))?;
        for _ in 0..LOCK_TRIES_MAX {
            // Waits while another attempt builds it.
            lock_until_stopped(&lock, FlockOperation::NonBlockingLockShared, stopped)?;
            if is_intact(&folder) {
                touch(&folder);
                self.prune(&|| false);
                return Ok(Some(Venv { folder, _lock: lock, _claim: claim }));
            }
            // Unlock first. Two attempts with shared locks would wait for each other.
            flock(&lock, FlockOperation::Unlock)
                .map_err(io::Error::from)
                .map_err(os_error("unlock an environment"))?;
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
                std::thread::sleep(LOCK_PAUSE);
            } else if !is_intact(&folder) {
                make(&self.python, identity, wanted, &folder, run)?;
            }
        }
        Ok(None)
    }

    fn identity(&self, user: Option<&TaskUser>) -> Result<Identity, SetupError> {
        let uid = user.map(|user| user.uid);
        if let Some(identity) = self.identities.lock().get(&uid) {
            return Ok(identity.clone());
        }
        let mut command = task_user::command(user, &self.python);
        command.args(["-c", ASK]);
        let text = probe::output_of(command, VENV_PROBE_MS).map_err(|error| {
            SetupError::new(
                exit_code::OS,
                format!("failed to run the interpreter {}: {error}", self.python),
            )
        })?;
        let packages = text.lines().skip(2).map(str::to_owned).collect();
        let text = text.lines().take(2).collect::<Vec<_>>().join("\n");
        let pip_settings = pip_settings(task_user::command(user, &self.python));
        Ok(self
            .identities
            .lock()
            .entry(uid)
            .or_insert(Identity { text, packages, pip_settings })
            .clone())
    }

    /// Removes the least recently used environments beyond `VENVS_KEPT`, and more while the disk
    /// `is_short`. Those in use stay.
    pub(crate) fn prune(&self, is_short: &dyn Fn() -> bool) {
        let mut found: Vec<(SystemTime, String)> = fs::read_dir(&self.folder)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| entry.path().is_dir())
            .map(|entry| (used(&entry.path()), entry.file_name().to_string_lossy().into_owned()))
            .collect();
        found.sort();
        let excess = found.len().saturating_sub(VENVS_KEPT);
        for (at, (_, name)) in found.iter().enumerate() {
            if at >= excess && !is_short() {
                return;
            }
            let Ok(lock) = self.open_lock(&format!("{name}.lock")) else { continue };
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
                continue;
            }
            let folder = self.folder.join(name);
            // Remove the marker first, so that a partly removed environment is built again.
            let _ = fs::remove_file(folder.join(MARKER));
            let _ = folders::remove(&folder);
        }
    }
}

/// Returns the folder name of an environment: a hash of everything that determines its content.
fn name(wanted: &VenvRequest<'_>, identity: &Identity) -> String {
    let mut hash = Sha256::new();
    let readers = wanted.user.map(|user| user.gid.to_string()).unwrap_or_default();
    for part in [wanted.packages, &identity.text, wanted.group, &readers] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part.as_bytes());
    }
    hex::encode(&hash.finalize()[..16])
}

fn is_complete(folder: &Path) -> bool {
    // A package could write a marker while it is installed.
    let is_ours = |marker: fs::Metadata| {
        marker.is_file() && marker.uid() == rustix::process::geteuid().as_raw()
    };
    fs::symlink_metadata(folder.join(MARKER)).is_ok_and(is_ours)
        && folder.join("bin/python").exists()
}

fn is_intact(folder: &Path) -> bool {
    is_complete(folder)
        && fs::read_to_string(folder.join(MARKER)).is_ok_and(|text| text == fingerprint(folder))
}

/// Returns a hash of the names, sizes and times of all files. Python's caches don't count.
fn fingerprint(folder: &Path) -> String {
    let mut hash = Sha256::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(inner) = folders.pop() {
        let mut entries: Vec<fs::DirEntry> =
            fs::read_dir(folder.join(&inner)).into_iter().flatten().flatten().collect();
        entries.retain(|entry| entry.file_name() != MARKER && entry.file_name() != "__pycache__");
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        for entry in entries {
            let Ok(found) = entry.metadata() else { continue };
            let path = inner.join(entry.file_name());
            if found.is_dir() {
                folders.push(path);
            } else {
                let line = format!(
                    "{} {} {} {}\n",
                    path.display(),
                    found.len(),
                    found.mtime(),
                    found.mtime_nsec()
                );
                hash.update(line.as_bytes());
            }
        }
    }
    hex::encode(&hash.finalize()[..16])
}

fn used(folder: &Path) -> SystemTime {
    fs::metadata(folder.join(MARKER)).and_then(|it| it.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

fn touch(folder: &Path) {
    // Best effort: the time only determines the order of removal.
    let _ = File::options()
        .write(true)
        .open(folder.join(MARKER))
        .and_then(|file| file.set_modified(SystemTime::now()));
}

fn lock_until_stopped(
    lock: &File,
    operation: FlockOperation,
    stopped: &dyn Fn() -> bool,
) -> Result<(), SetupError> {
    loop {
        match flock(lock, operation) {
            Ok(()) => return Ok(()),
            Err(rustix::io::Errno::WOULDBLOCK) => {}
            Err(error) => return Err(os_error("lock an environment")(io::Error::from(error))),
        }
        if stopped() {
            return Err(SetupError::new(exit_code::TRY_AGAIN, "stopped before it was started"));
        }
        std::thread::sleep(LOCK_PAUSE);
    }
}

fn make(
    python: &str,
    identity: &Identity,
    wanted: &VenvRequest<'_>,
    folder: &Path,
    run: Run<'_>,
) -> Result<(), SetupError> {
    folders::remove(folder).map_err(os_error("remove a broken environment"))?;
    let user = wanted.user;
    fs::create_dir(folder).map_err(os_error("prepare an environment"))?;
    if let Some(user) = user {
        user.give_privately(folder).map_err(os_error("prepare an environment"))?;
    }
    let target = folder.display().to_string();
    let own = folder.join("bin/python").display().to_string();
    let step = |run: Run<'_>, words: &[&str]| {
        let failure =
            |why| SetupError::new(1, format!("requirements: failed to make an environment: {why}"));
        run(Helper::new(wanted.folder, words))?.map_err(|failed| failure(failed.reason))
    };
    // Isolated (-I): the steps run in the folder of the bundle, and its modules must not replace
    // those of Python. Other jobs use the environment, too.
    step(run, &[python, "-I", "-m", "venv", "--without-pip", &target])?;
    (wanted.install)(folder, run)?;
    // The environment also sees the machine's own packages, such as raftgrid, with lower priority.
    step(run, &[&own, "-I", "-c", ADD_PACKAGES, &(identity.packages.join("\n") + "\n")])?;
    if let Some(user) = user {
        // A marker that a package wrote must not become root's.
        folders::remove(&folder.join(MARKER))
            .and_then(|()| user.freeze(folder))
            .map_err(os_error("complete an environment"))?;
    }
    // After a power cut, an environment with a marker must have all its packages.
    let opened = File::open(folder).map_err(os_error("complete an environment"))?;
    rustix::fs::syncfs(&opened)
        .map_err(|error| os_error("complete an environment")(error.into()))?;
    raftgrid_os::durable::replace_private(&folder.join(MARKER), fingerprint(folder).as_bytes())
        .map_err(os_error("complete an environment"))
}

/// Reads pip's files, if the interpreter has pip, and then its variables.
fn pip_settings(mut python: std::process::Command) -> Variables {
    python.args(["-I", "-m", "pip", "config", "list"]);
    let text = probe::output_of(python, VENV_PROBE_MS).unwrap_or_default();
    // A line is `global.index-url='…'`, and `install` comes after `global`.
    let parse = |line: &str| {
        let (key, value) =
            line.strip_prefix("global.").or(line.strip_prefix("install."))?.split_once('=')?;
        Some((key.to_owned(), value.trim_matches('\'').replace("\\n", " ")))
    };
    let of_variable = |(key, value): (String, String)| {
        Some((key.strip_prefix("PIP_")?.to_lowercase().replace('_', "-"), value))
    };
    text.lines()
        .filter_map(parse)
        .chain(inherited(&[]).into_iter().filter_map(of_variable))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(packages: &str) -> VenvRequest<'_> {
        VenvRequest {
            packages,
            install: &|_, _| Ok(()),
            folder: Path::new("/"),
            job: "",
            group: "a",
            user: None,
        }
    }

    fn identity(text: &str) -> Identity {
        Identity { text: text.to_owned(), packages: Vec::new(), pip_settings: Variables::new() }
    }

    #[test]
    fn what_the_interpreter_tells_one_user_never_reaches_another() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: it needs root");
            return;
        }
        let folder = tempfile::tempdir().expect("a folder");
        let python = folder.path().join("python");
        fs::write(&python, "#!/bin/sh\nid -u").expect("writable");
        for path in [folder.path(), &python] {
            fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755))
                .expect("ours");
        }
        let venvs = Venvs::new(PathBuf::new(), python.display().to_string());
        let answer = |uid| {
            venvs
                .identity(Some(&TaskUser { name: String::new(), uid, gid: uid }))
                .expect("it runs")
                .text
        };
        assert_eq!([answer(7_001), answer(7_002)], ["7001", "7002"]);
    }

    #[test]
    fn the_name_depends_on_packages_python_and_group() {
        let base = name(&wanted("numpy==1"), &identity("3.11"));
        assert_ne!(base, name(&wanted("numpy==2"), &identity("3.11")));
        assert_ne!(base, name(&wanted("numpy==1"), &identity("3.12")));
        assert_ne!(
            base,
            name(&VenvRequest { group: "b", ..wanted("numpy==1") }, &identity("3.11"))
        );
    }

    #[test]
    fn an_environment_without_its_marker_is_made_again_and_one_with_it_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        let venvs = Venvs::new(folder.path().to_owned(), "python3".to_owned());
        let mut calls = Vec::new();
        let get = |calls: &mut Vec<String>| {
            let mut run = |Helper { argv, .. }: Helper<'_>| {
                calls.push(argv.join(" "));
                if let Some(at) = argv.iter().position(|word| word == "--without-pip") {
                    let bin = Path::new(&argv[at + 1]).join("bin");
                    fs::create_dir_all(&bin).expect("writable");
                    fs::create_dir_all(Path::new(&argv[at + 1]).join("lib/python3/site-packages"))
                        .expect("writable");
                    fs::write(bin.join("python"), "").expect("writable");
                }
                Ok(Ok(String::new()))
            };
            venvs.get(&wanted("x"), &|| false, &mut run).expect("made")
        };
        let venv = get(&mut calls);
        let made = calls.len();
        assert!(made >= 2, "{calls:?}");
        drop(get(&mut calls));
        assert_eq!(calls.len(), made, "it is there");
        fs::remove_file(venv.folder().join(MARKER)).expect("there");
        drop(venv);
        drop(get(&mut calls));
        assert_eq!(calls.len(), 2 * made, "it was broken");
    }

    #[test]
    fn a_failure_is_one_line_and_leaves_nothing_that_counts_as_complete() {
        let folder = tempfile::tempdir().expect("a folder");
        let venvs = Venvs::new(folder.path().to_owned(), "python3".to_owned());
        let mut run = |_: Helper<'_>| {
            Ok(Err(crate::process::helper::Failed {
                code: 1,
                reason: "ERROR: No matching".to_owned(),
            }))
        };
        let error = venvs.get(&wanted("x"), &|| false, &mut run).expect_err("it failed");
        assert!(
            error
                .reason
                .starts_with("requirements: failed to make an environment: ERROR: No matching"),
            "{error}"
        );
        let complete = fs::read_dir(folder.path())
            .expect("there")
            .flatten()
            .any(|entry| is_complete(&entry.path()));
        assert!(!complete);
    }

    #[test]
    fn prune_removes_the_least_recently_used_except_those_in_use() {
        let folder = tempfile::tempdir().expect("a folder");
        let venvs = Venvs::new(folder.path().to_owned(), "python3".to_owned());
        for number in 0..VENVS_KEPT as u64 + 3 {
            let one = folder.path().join(format!("v{number:02}"));
            fs::create_dir(&one).expect("writable");
            let marker = File::create(one.join(MARKER)).expect("writable");
            marker
                .set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(number + 1))
                .expect("ours");
        }
        let used = File::create(folder.path().join("v00.lock")).expect("writable");
        flock(&used, FlockOperation::NonBlockingLockShared).expect("free");
        venvs.prune(&|| false);
        let there = |name: &str| folder.path().join(name).exists();
        assert!(there("v00") && !there("v01") && !there("v02") && there("v03"));
        venvs.prune(&|| true);
        assert!(there("v00") && !there("v10"), "the disk is full");
    }

    fn get_for(venvs: &Venvs, job: &str) -> Venv {
        let mut run = |Helper { argv, .. }: Helper<'_>| {
            if let Some(at) = argv.iter().position(|word| word == "--without-pip") {
                let target = Path::new(&argv[at + 1]);
                fs::create_dir_all(target.join("bin")).expect("writable");
                fs::create_dir_all(target.join("lib/__pycache__")).expect("writable");
                fs::write(target.join("bin/python"), "").expect("writable");
            }
            Ok(Ok(String::new()))
        };
        venvs.get(&VenvRequest { job, ..wanted("x") }, &|| false, &mut run).expect("made")
    }

    #[test]
    fn an_environment_serves_one_job_at_a_time() {
        let folder = tempfile::tempdir().expect("a folder");
        // Two workers of one machine.
        let worker = || Venvs::new(folder.path().to_owned(), "python3".to_owned());
        let one = worker();
        let two = worker();
        let first = get_for(&one, "a");
        let second = get_for(&two, "a");
        let shared = first.folder().to_owned();
        assert_eq!(second.folder(), shared.as_path(), "tasks of one job");
        drop(first);
        let other = get_for(&one, "b");
        assert_ne!(other.folder(), shared.as_path(), "a task of the first job still runs");
        assert_eq!(get_for(&two, "b").folder(), other.folder());
        drop(second);
        assert_eq!(get_for(&one, "c").folder(), shared.as_path(), "the first job has ended");
    }

    #[test]
    fn a_change_of_an_environment_does_not_reach_later_tasks() {
        let folder = tempfile::tempdir().expect("a folder");
        let venvs = Venvs::new(folder.path().to_owned(), "python3".to_owned());
        let get = || get_for(&venvs, "a");
        let extra = |venv: &Venv| venv.folder().join("lib/extra.py");
        let first = get();
        fs::write(first.folder().join("lib/__pycache__/a.pyc"), "").expect("writable");
        assert_eq!(get().folder(), first.folder(), "a cache is no change");
        fs::write(extra(&first), "").expect("writable");
        assert!(!extra(&get()).exists() && extra(&first).exists(), "while the first task runs");
        fs::remove_file(first.folder().join(MARKER)).expect("writable");
        assert_ne!(get().folder(), first.folder(), "the first task has broken its environment");
        drop(first);
        assert!(!extra(&get()).exists(), "after its end");
    }
}
