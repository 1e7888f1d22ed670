//! A user that tasks run as, if it isn't that of the worker. The worker is then root.
//!
//! A running task can change every folder that its user owns, also those of other attempts. So the
//! worker fills a folder before it gives it away. Afterwards it enters it only through `Pinned`.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Gid, Uid, getegid, geteuid, getgroups};
use rustix::thread::{
    set_no_new_privs, set_thread_gid, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
    set_thread_uid,
};

use super::probe;
use crate::files::folders;
use crate::limits::USER_PROBE_MS;
use crate::process::environment::{Variables, inherited};

const STICKY_BIT: u32 = 0o1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskUser {
    pub name: String,
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
}

/// Why tasks can't run as a user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskUserError {
    #[error("only root can run tasks as another user")]
    NotRoot,
    #[error("`getent passwd` doesn't know this user; create it with `useradd --system`")]
    Unknown,
    #[error("the user of tasks must not be root, or have root's group")]
    Privileged,
    #[error("`getent passwd` failed: {0}")]
    LookUp(String),
}

impl TaskUser {
    /// Looks up a name or a number. Fails if this process can't run tasks as that user.
    pub fn find(name: &str) -> Result<Self, TaskUserError> {
        if !geteuid().is_root() {
            return Err(TaskUserError::NotRoot);
        }
        Self::look_up(name)?.ok_or(TaskUserError::Unknown)
    }

    /// Returns `None` if the machine has no such account.
    pub(crate) fn look_up(name: &str) -> Result<Option<Self>, TaskUserError> {
        // Unlike /etc/passwd, it also knows the users of LDAP and systemd.
        // Its exit code 2 means that there is no such user. Any other failure must not look like
        // that.
        let mut getent = Command::new("/bin/sh");
        getent.args(["-c", r#"getent passwd -- "$0" || [ $? = 2 ]"#, name]);
        let line = probe::output_of(getent, USER_PROBE_MS)
            .map_err(|error| TaskUserError::LookUp(error.to_string()))?;
        match Self::parse(&line) {
            Some(user) if user.uid == 0 || user.gid == 0 => Err(TaskUserError::Privileged),
            found => Ok(found),
        }
    }

    /// Parses a line of passwd(5).
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, uid, gid, ..] = fields[..] else { return None };
        Some(Self { name: name.to_owned(), uid: uid.parse().ok()?, gid: gid.parse().ok()? })
    }

    /// Replaces the variables that describe the worker's user.
    pub(crate) fn add_variables(&self, variables: &mut Variables, home: &Path) {
        variables.retain(|name, _| !name.starts_with("XDG_"));
        variables.insert("HOME".to_owned(), home.to_string_lossy().into_owned());
        variables.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), self.name.clone())));
    }

    /// Lets only this user pass through a folder of the worker, until `give` or `close`.
    pub(crate) fn let_through(&self, folder: &Path) -> io::Result<()> {
        open(folder, self.gid, 0o710)
    }

    /// Fails if a folder above `folder` keeps tasks out.
    pub(crate) fn check_reaches(&self, folder: &Path) -> io::Result<()> {
        let mut shell = command(Some(self), "/bin/sh");
        shell.args(["-c", ":"]).current_dir(folder);
        probe::output_of(shell, USER_PROBE_MS).map(drop).map_err(|error| {
            let name = &self.name;
            let folder = folder.display();
            io::Error::other(format!(
                "user {name} can't enter {folder}: {error}; check the folders above it"
            ))
        })
    }

    /// Gives the user a file, or a folder with its content. Doesn't enter what it has already.
    pub(crate) fn give(&self, path: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.uid() == self.uid {
            return Ok(());
        }
        // The content comes first, while the user can't change the folder.
        if found.is_dir() {
            for entry in fs::read_dir(path)? {
                self.give(&entry?.path())?;
            }
        }
        lchown(path, Some(self.uid), Some(self.gid))
    }

    /// Like `give`, and keeps all other users out of the folder.
    pub(crate) fn give_privately(&self, folder: &Path) -> io::Result<()> {
        fs::set_permissions(folder, Permissions::from_mode(0o700))?;
        self.give(folder)
    }

    /// Takes a folder back with its content, and leaves only the user's group the right to read it.
    pub(crate) fn freeze(&self, folder: &Path) -> io::Result<()> {
        // A folder comes before its content, so that the user can't replace what was listed.
        let mut paths = vec![folder.to_owned()];
        while let Some(path) = paths.pop() {
            let found = fs::symlink_metadata(&path)?;
            // A file of another user is a hard link. Its mode must stay.
            if !found.is_dir() && found.uid() != self.uid {
                continue;
            }
            lchown(&path, Some(0), Some(self.gid))?;
            if !found.is_symlink() {
                let is_executable = found.is_dir() || found.mode() & 0o100 != 0;
                fs::set_permissions(
                    &path,
                    Permissions::from_mode(if is_executable { 0o750 } else { 0o640 }),
                )?;
            }
            if found.is_dir() {
                for entry in fs::read_dir(&path)? {
                    paths.push(entry?.path());
                }
            }
        }
        Ok(())
    }
}

/// Lets all users pass through a folder of the worker, and creates it if necessary.
pub(crate) fn let_all_through(folder: &Path) -> io::Result<()> {
    open(folder, 0, 0o711)
}

/// Others than root can't list the folder, or read the files that are in it now.
fn open(folder: &Path, gid: u32, mode: u32) -> io::Result<()> {
    folders::make_private(folder)?;
    let found = fs::metadata(folder)?;
    if found.uid() != 0 || found.mode() & STICKY_BIT != 0 {
        let why = format!("with a user for tasks, {} must belong to root alone", folder.display());
        return Err(io::Error::other(why));
    }
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::set_permissions(entry.path(), Permissions::from_mode(0o600))?;
        }
    }
    chown(folder, None, Some(gid))?;
    fs::set_permissions(folder, Permissions::from_mode(mode))
}

/// Takes a folder back, and keeps tasks out of it.
pub(crate) fn close(folder: &Path) -> io::Result<()> {
    lchown(folder, Some(0), Some(0))?;
    fs::set_permissions(folder, Permissions::from_mode(0o700))
}

/// Returns a command that finds out what tasks can do, because it has their user.
pub(crate) fn command(user: Option<&TaskUser>, program: &str) -> Command {
    let mut command = Command::new(program);
    if let Some(user) = user {
        // Tasks can read its environment.
        command.uid(user.uid).gid(user.gid).env_clear().envs(inherited(&[]));
    }
    command
}

/// Runs `work` on this thread with the file permissions of `user`, if there is one. Linux keeps
/// credentials for each thread. The real user stays root, so a task can't signal or trace the
/// thread. A thread that `work` starts keeps the user for good.
pub(crate) fn act_as<T>(
    user: Option<&TaskUser>,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let Some(user) = user else { return work() };
    let _own = OwnCredentials { uid: geteuid(), gid: getegid(), groups: getgroups()? };
    set_thread_groups(&[])?;
    set_thread_res_gid(None, Gid::from_raw(user.gid), None)?;
    set_thread_res_uid(None, Uid::from_raw(user.uid), None)?;
    work()
}

/// Gives the thread these credentials back when it is dropped.
struct OwnCredentials {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
}

impl Drop for OwnCredentials {
    fn drop(&mut self) {
        // The saved user is root, so these succeed. If not, the thread only has fewer rights.
        let _ = set_thread_res_uid(None, self.uid, None);
        let _ = set_thread_res_gid(None, self.gid, None);
        let _ = set_thread_groups(&self.groups);
    }
}

/// Gives up root for good. Runs in the shim, which has only one thread.
pub(crate) fn switch_to(uid: u32, gid: u32) -> io::Result<()> {
    // Scripts open /dev/stdout and /dev/stderr, which only the owner of the pipes may do.
    for output in ["/proc/self/fd/1", "/proc/self/fd/2"] {
        if fs::metadata(output).is_ok_and(|found| found.file_type().is_fifo()) {
            chown(output, Some(uid), Some(gid))?;
        }
    }
    set_no_new_privs(true)?;
    set_thread_groups(&[])?;
    set_thread_gid(Gid::from_raw(gid))?;
    set_thread_uid(Uid::from_raw(uid))?;
    // Root has entered this folder, and a link could have led it where the user may not go.
    std::env::set_current_dir(std::env::current_dir()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_frozen_folder_belongs_to_root_and_its_links_are_not_followed() {
        if !geteuid().is_root() {
            assert!(
                TaskUser::find("nobody").expect_err("not root").to_string().contains("only root")
            );
            eprintln!("skipped: it needs root");
            return;
        }
        assert!(TaskUser::find("root").is_err() && TaskUser::find("no-such-user").is_err());
        let user = TaskUser::find("nobody").expect("every Linux has it");
        assert_eq!(TaskUser::find(&user.uid.to_string()), Ok(user.clone()));
        let outer = tempfile::tempdir().expect("a folder");
        let path = |name: &str| outer.path().join(name);
        fs::create_dir_all(path("env/lib")).expect("writable");
        for (name, mode) in [("secret", 0o600), ("env/lib/tool", 0o777)] {
            fs::write(path(name), "").expect("writable");
            fs::set_permissions(path(name), Permissions::from_mode(mode)).expect("ours");
        }
        symlink(path("secret"), path("env/link")).expect("writable");
        let state = |name: &str| {
            fs::metadata(path(name)).map(|it| (it.uid(), it.mode() & 0o7777)).expect("there")
        };
        user.give(&path("env")).expect("root may");
        assert_eq!(["secret", "env/lib/tool"].map(state), [(0, 0o600), (user.uid, 0o777)]);
        user.freeze(&path("env")).expect("root may");
        assert_eq!(
            ["secret", "env/lib", "env/lib/tool"].map(state),
            [(0, 0o600), (0, 0o750), (0, 0o750)]
        );
    }
}
