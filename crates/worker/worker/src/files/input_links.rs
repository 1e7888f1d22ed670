//! Puts links to a task's inputs into its working folder, where an unchanged script looks for them.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use raftgrid_proto::inputs::plain_path;
use raftgrid_proto::v1::TaskSpec;
use raftgrid_proto::{exit_code, outputs};

use super::folders;
use crate::process::task_data::SetupError;

/// The worker's own entries in the folder of an attempt. A task without code works there.
const OWN: [&str; 5] = ["code", "code.py", "inputs", "log", "stdin"];

/// Returns whether the input at `path` gets a link. It gets none where the task or the worker will
/// write. An input with a plain name is still in RAFTGRID_INPUTS then, so a task can read the input
/// `model` and write the output `model`.
pub(crate) fn has_link(path: &Path, spec: &TaskSpec) -> Result<bool, SetupError> {
    let plain = |text: &String| plain_path(text);
    let checkpoints = spec.checkpoints.as_ref().and_then(|it| plain(&it.path));
    let has_code = !spec.bundle_artifact.is_empty() || spec.has_checkpoints();
    let own = OWN.into_iter().filter(|_| !has_code).map(PathBuf::from);
    let around = checkpoints.into_iter().chain(own).find(|it| overlap(it, path));
    let inside = outputs::declared(spec).filter_map(plain).find(|it| it.starts_with(path));
    match around.or(inside) {
        None => Ok(true),
        Some(_) if path.iter().count() == 1 => Ok(false),
        Some(written) => {
            let why = format!(
                "the input `{}` is read-only, and overlaps `./{}`, which is written; give it \
                 another path",
                path.display(),
                written.display()
            );
            Err(SetupError::new(exit_code::USAGE, why))
        }
    }
}

fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Makes `folder/path` a link to `target`. It replaces what the job's code has there, and follows
/// none of its links.
pub(crate) fn create(folder: &Path, path: &Path, target: &Path) -> io::Result<()> {
    let mut location = folder.to_owned();
    for part in path {
        if !fs::symlink_metadata(&location).is_ok_and(|found| found.is_dir()) {
            folders::remove(&location)?;
            fs::create_dir(&location)?;
        }
        location.push(part);
    }
    folders::remove(&location)?;
    symlink(target, location)
}

/// Deletes a link, unless the program has replaced it.
pub(crate) fn remove(link: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|found| found == target) {
        fs::remove_file(link)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_of_the_code_leads_no_input_out_of_the_working_folder() {
        let [code, outside] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
        fs::write(outside.path().join("text"), "precious").expect("writable");
        symlink(outside.path(), code.path().join("data")).expect("writable");
        create(code.path(), Path::new("data/text"), Path::new("/cache")).expect("writable");
        assert_eq!(fs::read(outside.path().join("text")).expect("it stays"), b"precious");
        let link = fs::read_link(code.path().join("data/text")).expect("a link");
        assert_eq!(link, Path::new("/cache"));
    }

    #[test]
    fn an_input_gets_no_link_where_something_is_written() {
        let mut spec = TaskSpec { outputs: vec!["./model/".into()].into(), ..TaskSpec::default() };
        let link = |path: &str, spec: &TaskSpec| has_link(Path::new(path), spec).ok();
        assert_eq!(["model", "log"].map(|path| link(path, &spec)), [Some(false); 2]);
        assert_eq!([link("model/base", &spec), link("log/a", &spec)], [Some(true), None]);
        spec.mut_checkpoints().path = "runs/out".into();
        let paths = ["log", "runs/data", "runs", "runs/out/base"];
        assert_eq!(
            paths.map(|path| link(path, &spec)),
            [Some(true), Some(true), Some(false), None]
        );
    }
}
