//! The file in a job's folder that names its Python packages.

use std::path::Path;

use toml::Table;

/// The lock file of uv.
pub const LOCK: &str = "uv.lock";
const PYPROJECT: &str = "pyproject.toml";

/// Returns whether the file describes the project around it, so that uv needs that folder too.
pub fn is_project_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == LOCK || name == PYPROJECT)
}

/// Returns the name of the file that tasks use if they name no packages.
pub fn find(folder: &Path) -> Option<&'static str> {
    let pyproject: Table = std::fs::read_to_string(folder.join(PYPROJECT)).ok()?.parse().ok()?;
    if folder.join(LOCK).is_file() {
        return Some(LOCK);
    }
    // Many such files only have the settings of tools.
    let dependencies = pyproject.get("project")?.get("dependencies")?.as_array()?;
    (!dependencies.is_empty()).then_some(PYPROJECT)
}

/// Returns a dependency that the `pyproject.toml` beside this `uv.lock` has, and the lock lacks. Tasks would
/// import it from the worker's Python.
pub fn unlocked(lock: &Path) -> Option<String> {
    let read = |path: &Path| std::fs::read_to_string(path).ok()?.parse::<Table>().ok();
    let (locked, pyproject) = (read(lock).filter(|_| lock.ends_with(LOCK))?, read(&lock.with_file_name(PYPROJECT))?);
    let names: Vec<&str> =
        locked.get("package")?.as_array()?.iter().filter_map(|it| it.get("name")?.as_str()).collect();
    let name_in = |line: &str| {
        let name = line.trim().split(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it)).next();
        name.unwrap_or_default().to_lowercase().replace(['_', '.'], "-")
    };
    let lines = pyproject.get("project")?.get("dependencies")?.as_array()?.iter().filter_map(|line| line.as_str());
    // uv leaves out a dependency if its marker is never true.
    lines.filter(|line| !line.contains(';')).map(name_in).find(|name| !names.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_that_was_added_after_the_lock_is_found() {
        let folder = tempfile::tempdir().expect("a folder");
        let lock = folder.path().join(LOCK);
        std::fs::write(&lock, "[[package]]\nname = 'scikit-learn'").expect("writable");
        for (more, missing) in [("", None), ("'six==1'", Some("six"))] {
            let text = format!("[project]\ndependencies = ['Scikit_Learn[a]>=1', {more}]");
            std::fs::write(folder.path().join(PYPROJECT), text).expect("writable");
            assert_eq!(unlocked(&lock).as_deref(), missing);
        }
    }
}
