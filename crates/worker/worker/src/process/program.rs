//! Checks that a task's program exists before the task starts. So exit code 127 of a started
//! program is its own failure, for example that of a shell script that lacks a command.

use std::fs::Metadata;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use raftgrid_proto::exit_code;

use super::task_data::SetupError;

/// Fails if `program` can't be started. `path` is the variable PATH of the task, `folder` the one
/// in which it starts.
pub(crate) fn check(program: &str, path: &str, folder: &Path) -> Result<(), SetupError> {
    let mode = |file: PathBuf| {
        std::fs::metadata(file).ok().filter(Metadata::is_file).map(|it| it.permissions().mode())
    };
    let found: Vec<u32> = if program.contains('/') {
        mode(folder.join(program)).into_iter().collect()
    } else {
        path.split(':').filter_map(|directory| mode(folder.join(directory).join(program))).collect()
    };
    if found.iter().any(|mode| mode & 0o111 != 0) {
        Ok(())
    } else if !found.is_empty() {
        Err(SetupError::new(
            exit_code::CANNOT_RUN,
            format!("program `{program}` is not executable on this worker"),
        ))
    } else if program.contains(char::is_whitespace) {
        let why = format!(
            "program `{program}` does not exist: give each argument as a word of its own, or \
             start a shell: sh -c '{program}'"
        );
        Err(SetupError::new(exit_code::DATA, why))
    } else {
        Err(SetupError::new(
            exit_code::NOT_FOUND,
            format!("program `{program}` does not exist on this worker"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_as_the_kernel_finds_them() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(folder.path().join("bin")).expect("made");
        for (name, mode) in [("tool", 0o755), ("notes", 0o644)] {
            let file = folder.path().join("bin").join(name);
            std::fs::write(&file, "").expect("written");
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("set");
        }
        let code =
            |program| check(program, "/nowhere:bin", folder.path()).map_err(|error| error.code);
        assert_eq!((code("tool"), code("bin/tool"), code("./bin/tool")), (Ok(()), Ok(()), Ok(())));
        assert_eq!(code("notes"), Err(exit_code::CANNOT_RUN));
        assert_eq!(
            (code("other"), code("./tool")),
            (Err(exit_code::NOT_FOUND), Err(exit_code::NOT_FOUND))
        );
        let error = check("echo hi && ls", "/bin", folder.path()).expect_err("one word");
        assert!(
            error.code == exit_code::DATA && error.reason.contains("sh -c 'echo hi && ls'"),
            "{error}"
        );
    }
}
