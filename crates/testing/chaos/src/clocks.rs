//! Wall clocks that jump. The monotonic clock doesn't change.
//!
//! Each replica loads the library `clocks.c`. libfaketime can't do this job: it deadlocks with
//! jemalloc when the process starts.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The wall clocks of the replicas.
pub struct Clocks {
    library: PathBuf,
    /// The file with the offset of each replica.
    offsets: Vec<PathBuf>,
}

impl Clocks {
    /// Compiles the library in `dir` and checks that it works. All clocks start with the real time.
    pub fn new(dir: &Path, replicas: usize) -> Result<Self> {
        let source = dir.join("clocks.c");
        let library = dir.join("clocks.so");
        std::fs::write(&source, include_str!("clocks.c")).context("failed to write clocks.c")?;
        let status =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
        ensure!(
            status.context("failed to run cc")?.success(),
            "failed to compile {}",
            source.display()
        );
        let clocks = Self {
            library,
            offsets: (1..=replicas).map(|node| dir.join(format!("clock-{node}"))).collect(),
        };
        for at in 0..replicas {
            clocks.check(at)?;
            clocks.set(at, 0)?;
        }
        Ok(clocks)
    }

    /// Returns the command-line prefix that gives a program the clock of this replica.
    pub fn wrap(&self, at: usize) -> Vec<String> {
        let library = self.library.display();
        let offset = self.offsets[at].display();
        vec![
            "env".to_owned(),
            format!("LD_PRELOAD={library}"),
            format!("CHAOS_CLOCK_FILE={offset}"),
        ]
    }

    /// Sets by how many minutes a clock is ahead of the real time. It jumps at once.
    pub fn set(&self, at: usize, minutes: i8) -> Result<()> {
        // The replica has mapped the file, so it must never be empty.
        let file = File::options().write(true).create(true).truncate(false).open(&self.offsets[at]);
        file.and_then(|mut file| file.write_all(&minutes.to_ne_bytes()))
            .context("failed to set a clock")
    }

    /// A program also starts if it can't load the library. Then the run would prove nothing.
    fn check(&self, at: usize) -> Result<()> {
        self.set(at, 120)?;
        let words = self.wrap(at);
        let output = Command::new(&words[0])
            .args(&words[1..])
            .args(["date", "+%s"])
            .output()
            .context("failed to run date")?;
        let seen: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap_or(0);
        let now = raftgrid_os::clock::unix_time().as_secs();
        ensure!(
            seen > now + 3_600,
            "failed to shift a clock: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }
}
