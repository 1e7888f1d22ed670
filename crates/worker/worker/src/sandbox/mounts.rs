//! Gives this process a view through a mount namespace of its own.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, StatVfsMountFlags, open, statvfs};
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount, mount_bind, mount_bind_recursive, mount_change,
    mount_remount,
};
use rustix::process::{getegid, geteuid};
use rustix::thread::UnshareFlags;

use super::view::{Access, View};

/// `wants_user_namespace`: only root can do without one. In it, the process has no power over
/// others of its user, so it can't read their files through /proc.
pub(super) fn enter(view: &View, wants_user_namespace: bool) -> io::Result<()> {
    let folder = std::env::current_dir()?;
    if !wants_user_namespace {
        unshare(UnshareFlags::NEWNS)?;
    } else if let Err(error) = enter_user_namespace() {
        unshare(UnshareFlags::NEWNS).map_err(|_| error)?;
    }
    // New mounts of the machine still arrive, such as those of autofs.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    // What is shown inside a hidden folder must be opened before that is covered.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let sources: Vec<_> = view.rules().map(|(path, _)| open(path, flags, Mode::empty())).collect();
    for ((path, access), source) in view.rules().zip(sources) {
        // Another process may have deleted it since the worker has made the view.
        let Ok(source) = source else { continue };
        let done = match access {
            Access::None => hide(path),
            Access::Read | Access::Write => show(&source, path, access),
        };
        done.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    }
    // The old working folder leads to the files below the covers.
    std::env::set_current_dir(folder)
}

#[expect(deprecated, reason = "it is unsound only with the flag FILES")]
fn unshare(flags: UnshareFlags) -> io::Result<()> {
    Ok(rustix::thread::unshare(flags)?)
}

/// The process keeps its user and its group.
fn enter_user_namespace() -> io::Result<()> {
    let uid = geteuid().as_raw();
    let gid = getegid().as_raw();
    unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWNS)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}

/// A folder looks empty. It is small, so a program that saves its results there fails instead of
/// losing them. A file has no content.
fn hide(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => {
            let flags = MountFlags::NOSUID | MountFlags::NODEV;
            Ok(mount("raftgrid", path, "tmpfs", flags, c"mode=0700,size=4k")?)
        }
        Ok(_) => Ok(mount_bind("/dev/null", path)?),
        // A folder above it is covered.
        Err(_) => Ok(()),
    }
}

fn show(source: &OwnedFd, path: &Path, access: Access) -> io::Result<()> {
    let source = format!("/proc/self/fd/{}", source.as_raw_fd());
    if fs::symlink_metadata(path).is_err() {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        match Path::new(&source).is_dir() {
            true => fs::create_dir(path)?,
            false => drop(File::create(path)?),
        }
    }
    mount_bind_recursive(source, path)?;
    if access == Access::Read {
        mount_remount(path, MountFlags::BIND | MountFlags::RDONLY | locked_flags(path)?, "")?;
    }
    Ok(())
}

/// In a user namespace, a mount must keep these flags.
fn locked_flags(path: &Path) -> io::Result<MountFlags> {
    let found = statvfs(path)?.f_flag;
    let pairs = [
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ];
    Ok(pairs.into_iter().filter(|(flag, _)| found.contains(*flag)).map(|(_, flag)| flag).collect())
}
