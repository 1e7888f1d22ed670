//! The paths at which a task finds its inputs.

use std::path::{Component, Path, PathBuf};

/// Stands for the folder RAFTGRID_INPUTS in the arguments of a task that has inputs.
pub const PLACEHOLDER: &str = "{inputs}";

/// Returns a relative path without `.` and spare slashes. `None` if it may leave its folder.
pub fn plain_path(text: &str) -> Option<PathBuf> {
    let parts = Path::new(text).components().filter(|part| *part != Component::CurDir);
    let is_inside = parts.clone().all(|part| matches!(part, Component::Normal(_)));
    (is_inside && !text.contains('\0')).then(|| parts.collect())
}

/// Why some paths can't be those of one task's inputs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPath {
    #[error("`{}` must be a path inside the working folder", .0.escape_debug())]
    Outside(String),
    #[error("`{}` overlaps the input `{}`", .0.escape_debug(), .1.display())]
    Overlaps(String, PathBuf),
}

pub fn check_paths<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), InvalidPath> {
    let mut earlier = Vec::<PathBuf>::new();
    for name in names {
        let Some(path) = plain_path(name).filter(|path| path.file_name().is_some()) else {
            return Err(InvalidPath::Outside(name.to_owned()));
        };
        if let Some(other) = earlier.iter().find(|it| it.starts_with(&path) || path.starts_with(it))
        {
            return Err(InvalidPath::Overlaps(name.to_owned(), other.clone()));
        }
        earlier.push(path);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_of_inputs_stay_inside_and_apart() {
        let check = |names: &[&str]| check_paths(names.iter().copied()).is_ok();
        assert!(check(&["./data/text/", "data/text2", "größe 1.bin"]));
        for names in [&["../x"][..], &["/x"], &["."], &[""], &["a/../b"], &["a/b", "./a"]] {
            assert!(!check(names), "{names:?}");
        }
    }
}
