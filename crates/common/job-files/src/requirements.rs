//! The file in a job's folder that names its Python packages.

use std::collections::BTreeSet;
use std::path::Path;

use toml::{Table, Value};

use crate::files::Files;

/// The lock file of uv.
pub const LOCK: &str = "uv.lock";
const LIST: &str = "requirements.txt";
const PYPROJECT: &str = "pyproject.toml";
/// Dependencies that are compared with the lock. Each one is searched in all of its entries.
const DEPENDENCIES_CHECKED_MAX: usize = 1_000;

/// Returns whether the file describes the project around it, so that uv needs that folder too.
pub fn is_project_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == LOCK || name == PYPROJECT)
}

/// Returns the name of the file that tasks use if they name no packages.
pub fn find(files: &dyn Files, folder: &Path) -> Option<&'static str> {
    find_project(files, folder).or_else(|| files.read(&folder.join(LIST)).map(|_| LIST))
}

fn find_project(files: &dyn Files, folder: &Path) -> Option<&'static str> {
    let pyproject: Table = files.read(&folder.join(PYPROJECT))?.parse().ok()?;
    if files.read(&folder.join(LOCK)).is_some() {
        return Some(LOCK);
    }
    // Many such files only have the settings of tools.
    let dependencies = pyproject.get("project")?.get("dependencies")?.as_array()?;
    (!dependencies.is_empty()).then_some(PYPROJECT)
}

/// Returns a dependency of the `pyproject.toml` beside this `uv.lock` that is newer than the lock.
/// `uv lock --check` can't tell, because it also finds fault with another mirror of the index.
pub fn unlocked(files: &dyn Files, lock: &Path) -> Option<String> {
    let read = |path: &Path| files.read(path)?.parse::<Table>().ok();
    let locked = lock.ends_with(LOCK).then(|| read(lock))??;
    let pyproject = read(&lock.with_file_name(PYPROJECT))?;
    let project = pyproject.get("project")?;
    let normal = |name: &str| name.to_lowercase().replace(['_', '.'], "-");
    let text = |table: &Value, key: &str| {
        table.get(key).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let own = locked
        .get("package")?
        .as_array()?
        .iter()
        .find(|it| text(it, "name") == normal(&text(project, "name")))?;
    let known = own
        .get("metadata")
        .and_then(|it| it.get("requires-dist")?.as_array().cloned())
        .unwrap_or_default();
    let clauses = |versions: &str| {
        versions.replace(' ', "").split(',').map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let is_locked = |line: &&str| {
        let line = line.trim();
        let end = line
            .find(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it))
            .unwrap_or(line.len());
        let versions = line[end..].rsplit(']').next().unwrap_or_default();
        // uv rewrites other versions, and drops those of a package that has a source.
        let is_plain = versions.chars().all(|it| it.is_ascii_digit() || ".<>=!~,* ".contains(it));
        let has_source = |it: &Value| {
            ["git", "url", "path", "directory", "editable", "virtual"]
                .iter()
                .any(|key| it.get(key).is_some())
        };
        let mut same = known.iter().filter(|it| text(it, "name") == normal(&line[..end]));
        same.any(|it| {
            !is_plain || has_source(it) || clauses(&text(it, "specifier")) == clauses(versions)
        })
    };
    let lines = project.get("dependencies")?.as_array()?.iter().filter_map(Value::as_str);
    let mut lines = lines.take(DEPENDENCIES_CHECKED_MAX);
    // uv leaves out a dependency if its marker is never true.
    lines.find(|line| !is_locked(line) && !line.contains(';')).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_that_was_added_after_the_lock_is_found() {
        let folder = tempfile::tempdir().expect("a folder");
        let lock = folder.path().join(LOCK);
        let known = "metadata.requires-dist = [{ name = 'scikit-learn', specifier = '>=1,<2' }]";
        std::fs::write(&lock, format!("[[package]]\nname = 'mine'\n{known}")).expect("writable");
        for (line, is_new) in
            [("Scikit_Learn[a] <2, >=1", false), ("scikit-learn==1", true), ("six", true)]
        {
            let text = format!("[project]\nname = 'Mine'\ndependencies = ['{line}']");
            let missing = is_new.then_some(line);
            std::fs::write(folder.path().join(PYPROJECT), text).expect("writable");
            assert_eq!(unlocked(&crate::LocalFiles, &lock).as_deref(), missing);
        }
    }
}
