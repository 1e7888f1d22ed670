//! Disks that are full, slow or failing.
//!
//! Each replica gets a small tmpfs, which needs root. strace delays fsyncs or makes them fail.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Size of each replica's disk, including its ballast file.
const DISK_MIB: u64 = 240;
/// Free space below which a replica refuses writes. `settings` sets this value.
pub const LOW_WATER_BYTES: u64 = 48 << 20;
/// Size of the writes that fill a disk.
const FILL_BYTES: usize = 1 << 20;

/// The replicas' small disks. They are unmounted when this value is dropped.
pub struct Disks {
    mounted: Vec<PathBuf>,
}

fn run(program: &str, args: &[&str]) -> Result<()> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("failed to run {program}"))?;
    if !output.status.success() {
        bail!(
            "failed: {program} {}: {}",
            args.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}

impl Disks {
    /// Mounts a disk at each path. Fails if this machine doesn't allow it.
    pub fn mount(paths: &[PathBuf]) -> Result<Self> {
        let mut disks = Self { mounted: Vec::new() };
        for path in paths {
            std::fs::create_dir_all(path)
                .with_context(|| format!("failed to make {}", path.display()))?;
            let size = format!("size={DISK_MIB}m");
            run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &path.display().to_string()])?;
            disks.mounted.push(path.clone());
        }
        Ok(disks)
    }

    fn filler(&self, at: usize) -> PathBuf {
        self.mounted[at].join("filler")
    }

    /// Fills a disk until `leave` bytes are free. 0: until a write fails.
    pub fn fill(&self, at: usize, leave: u64) -> Result<()> {
        let mut filler = File::options()
            .create(true)
            .append(true)
            .open(self.filler(at))
            .context("failed to create the file that fills the disk")?;
        let chunk = vec![0xa5; FILL_BYTES];
        loop {
            let room =
                rustix::fs::statvfs(&self.mounted[at]).context("failed to get the free space")?;
            let free = room.f_bavail * room.f_frsize;
            if free <= leave {
                return Ok(());
            }
            let count = usize::try_from(free - leave).unwrap_or(FILL_BYTES).min(FILL_BYTES);
            match filler.write_all(&chunk[..count]) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error).context("failed to fill"),
            }
        }
    }

    /// Frees the space that `fill` used.
    pub fn free(&self, at: usize) -> Result<()> {
        match std::fs::remove_file(self.filler(at)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).context("failed to free disk space")
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for path in &self.mounted {
            // A lazy unmount also works while a process is still ending.
            let _ = run("umount", &["-l", &path.display().to_string()]);
        }
    }
}

/// Returns a command-line prefix that delays each fsync by `micros` microseconds.
pub fn slow_fsync(micros: u64) -> Vec<String> {
    injected(&format!("inject=fsync,fdatasync:delay_exit={micros}"))
}

/// Returns a command-line prefix that makes all fsyncs fail, beginning with the `from`-th.
pub fn failing_fsync(from: u64) -> Vec<String> {
    injected(&format!("inject=fsync,fdatasync:error=EIO:when={from}+"))
}

fn injected(rule: &str) -> Vec<String> {
    let words = [
        "strace",
        "-D",
        "-f",
        "--seccomp-bpf",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=fsync,fdatasync",
        "-e",
        rule,
    ];
    words.map(str::to_owned).to_vec()
}

/// Writes a configuration file for replicas on these disks.
pub fn settings(path: &Path) -> Result<()> {
    let text = format!("[disk]\nlow_water_bytes = '{LOW_WATER_BYTES}B'\n");
    std::fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))
}
