//! What every benchmark needs: a directory for its data, and the program to compare with.

use std::path::{Path, PathBuf};

use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;

/// Options of this run.
pub(crate) struct Context {
    pub(crate) output: Output,
    /// Where the directories of benchmarks are made; None: where temporary files go.
    pub(crate) dir: Option<PathBuf>,
}

impl Context {
    /// Makes a directory for the data of all servers. It is removed when the value is dropped.
    pub(crate) fn folder(&self) -> Result<tempfile::TempDir> {
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        let made = std::fs::create_dir_all(&parent);
        let folder = made
            .and_then(|()| tempfile::Builder::new().prefix("raftgrid-bench-").tempdir_in(&parent));
        folder.map_err(|error| {
            Failure::new(
                format!("failed to make a directory in {}: {error}", parent.display()),
                "--dir DIR",
            )
        })
    }
}

/// Reads a list of numbers from 1 to `max`; `hint` shows one.
pub(crate) fn numbers(text: &str, max: usize, hint: &str) -> Result<Vec<usize>> {
    let numbers: std::result::Result<Vec<usize>, _> =
        text.split(',').map(|word| word.trim().parse()).collect();
    match numbers {
        Ok(numbers) if numbers.iter().all(|number| (1..=max).contains(number)) => Ok(numbers),
        _ => {
            Err(Failure::usage(format!("`{text}` is not a list of numbers from 1 to {max}"), hint))
        }
    }
}

/// Finds the server to compare with: the given path, else a program in PATH or /usr/sbin. None for
/// `none`.
pub(crate) fn program(word: &str, hint: &str) -> Result<Option<PathBuf>> {
    if word == "none" {
        return Ok(None);
    }
    let given = Path::new(word);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    let mut all = folders.map(|folder| folder.join(given)).chain([given.to_owned()]);
    match all.find(|program| program.is_file()) {
        Some(program) => Ok(Some(program)),
        None => Err(Failure::new(format!("{} is not installed", given.display()), hint)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_numbers_within_bounds() {
        assert_eq!(numbers("1, 64,256", 4_096, "1,2").expect("a list"), [1, 64, 256]);
        for wrong in ["", "0", "1,x", "5000"] {
            assert!(numbers(wrong, 4_096, "1,2").is_err(), "{wrong}");
        }
    }
}
