//! The file in a job's folder that names its Python packages.

use std::collections::BTreeSet;
use std::path::Path;

use raftgrid_config::toml_text;
use toml::Value;

use crate::error::{Error, Result};
use crate::files::Files;

/// The lock file of uv.
pub const LOCK: &str = "uv.lock";
const LIST: &str = "requirements.txt";
const PYPROJECT: &str = "pyproject.toml";
/// Files of other tools, which uv can't install.
const FOREIGN: [&str; 3] = ["environment.yml", "environment.yaml", "Pipfile"];
/// Dependencies that are compared with the lock. Each one is searched in all of its entries.
const DEPENDENCIES_CHECKED_MAX: usize = 1_000;

/// Returns whether the file describes the project around it, so that uv needs that folder too.
pub fn is_project_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == LOCK || name == PYPROJECT)
}

/// Returns the name of the file that tasks use if they name no packages. That may be one which
/// [`check`] refuses: a job must not run without the packages that its folder asks for.
pub fn find(files: &dyn Files, folder: &Path) -> Option<&'static str> {
    let exists = |name: &&str| files.exists(&folder.join(name));
    let content = exists(&PYPROJECT).then(|| Content::of(files, &folder.join(PYPROJECT)));
    match content {
        Some(_) if exists(&LOCK) => Some(LOCK),
        Some(Content::Dependencies | Content::Invalid(_)) => Some(PYPROJECT),
        _ if exists(&LIST) => Some(LIST),
        Some(Content::Dynamic | Content::Poetry) => Some(PYPROJECT),
        Some(Content::Other) | None => FOREIGN.into_iter().find(exists),
    }
}

/// What a `pyproject.toml` says about packages. Only uv reads the packages themselves.
enum Content {
    Dependencies,
    /// Its build backend knows them.
    Dynamic,
    Poetry,
    /// Many such files only have the settings of tools.
    Other,
    Invalid(String),
}

impl Content {
    fn of(files: &dyn Files, path: &Path) -> Self {
        let file = match files.read(path).map(|text| toml_text::parse(&text, &|_| false)) {
            Some(Ok(table)) => Value::Table(table),
            Some(Err(error)) => return Self::Invalid(error.to_string()),
            None => return Self::Invalid("it is unreadable, too large, or not UTF-8".to_owned()),
        };
        let at = |keys: &[&str]| keys.iter().try_fold(&file, |table, key| table.get(key));
        let dynamic = at(&["project", "dynamic"]).and_then(Value::as_array);
        let of_poetry = at(&["tool", "poetry", "dependencies"]).and_then(Value::as_table);
        if at(&["project", "dependencies"]).is_some_and(|it| *it != Value::Array(Vec::new())) {
            Self::Dependencies
        } else if dynamic.is_some_and(|keys| keys.contains(&"dependencies".into())) {
            Self::Dynamic
        } else if of_poetry.is_some_and(|table| table.keys().any(|name| name != "python")) {
            Self::Poetry
        } else {
            Self::Other
        }
    }
}

/// Fails if uv can't use this file, or if it is a lock that is out of date.
pub(crate) fn check(files: &dyn Files, path: &Path) -> Result<()> {
    let foreign = || {
        Error::new(
            format!("{} names packages in a form that uv can't install", path.display()),
            "a requirements.txt beside it; with an empty one, tasks use the worker's packages",
        )
    };
    if FOREIGN.iter().any(|name| path.ends_with(name)) {
        return Err(foreign());
    }
    let pyproject = path.with_file_name(PYPROJECT);
    if !is_project_file(path) || !files.exists(&pyproject) {
        return Ok(());
    }
    match Content::of(files, &pyproject) {
        Content::Invalid(why) => {
            let cause = format!("failed to read {}: {why}", pyproject.display());
            Err(Error::new(cause, "correct it, or name another file of packages"))
        }
        Content::Poetry if path == pyproject => Err(foreign()),
        _ => unlocked(files, path).map_or(Ok(()), |package| {
            let cause = format!("{} lacks {package} of its pyproject.toml", path.display());
            Err(Error::new(cause, "uv lock"))
        }),
    }
}

/// Returns a dependency of the `pyproject.toml` beside this `uv.lock` that is newer than the lock.
/// `uv lock --check` can't tell, because it also finds fault with another mirror of the index.
fn unlocked(files: &dyn Files, lock: &Path) -> Option<String> {
    let read = |path: &Path| toml_text::parse(&files.read(path)?, &|_| false).ok();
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

    /// Returns the file that a folder with these files uses, or the error.
    fn chosen(files: &[(&str, &[u8])]) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, content) in files {
            std::fs::write(folder.path().join(name), content).expect("writable");
        }
        let Some(name) = find(&crate::LocalFiles, folder.path()) else { return String::new() };
        let checked = check(&crate::LocalFiles, &folder.path().join(name));
        checked.map_or_else(|error| error.to_string(), |()| name.to_owned())
    }

    #[test]
    fn no_file_of_packages_is_passed_over() {
        let poetry = (PYPROJECT, &b"[tool.poetry.dependencies]\nsix = '1'"[..]);
        let conda = ("environment.yml", &b"dependencies: [six]"[..]);
        assert_eq!(chosen(&[(LIST, b"\xff\xfes\0i\0x\0")]), LIST);
        assert_eq!(chosen(&[(LIST, b"# f\xfcr\nsix")]), LIST, "the worker names the encoding");
        assert_eq!(chosen(&[poetry, conda, (LIST, b"")]), LIST);
        assert_eq!(chosen(&[(PYPROJECT, b"project.dynamic = ['dependencies']")]), PYPROJECT);
        assert_eq!(chosen(&[(PYPROJECT, b"tool.poetry.dependencies.python = '3'")]), "");
        let deep = format!("x = {}1{}", "{a.a.a.a.a.a.a.a.a.a=".repeat(79), "}".repeat(79));
        for (file, part) in [
            (poetry, "pyproject.toml names packages in a form"),
            (conda, "environment.yml names packages in a form"),
            ((PYPROJECT, b"[project]\ndependencies = ['a' 'b']"), "pyproject.toml: line 2"),
            ((PYPROJECT, b"# f\xfcr"), "not UTF-8"),
            ((PYPROJECT, deep.as_bytes()), "levels deep"),
        ] {
            let error = chosen(&[file]);
            assert!(error.contains(part), "{error}");
        }
    }
}
