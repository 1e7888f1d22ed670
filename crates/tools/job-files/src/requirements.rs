//! The file in a job's folder that names its Python packages.

use std::path::Path;

use toml::Table;

const LOCK: &str = "uv.lock";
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
