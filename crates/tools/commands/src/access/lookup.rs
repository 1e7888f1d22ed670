//! Decides which cluster a command calls, and with which identity.

use std::path::{Path, PathBuf};

use raftgrid_client::AccessFile;
use raftgrid_local_cluster::state::{DevState, Node};
use raftgrid_terminal::failure::{Failure, Result};

use crate::global_options::Global;

/// Returns the access of a command. docs/reference/gridctl.md has the order of the sources.
pub(crate) fn find(global: &Global) -> Result<AccessFile> {
    if let Some(path) = given_path(global) {
        return read(&path, global);
    }
    if let Some(endpoints) = global.given_endpoints()? {
        // The token of one cluster must not go to another.
        let login =
            login()?.filter(|login| login.endpoints.iter().any(|known| endpoints.contains(known)));
        return Ok(AccessFile { endpoints, ..login.unwrap_or_default() });
    }
    let directory = global.dir();
    let dev = DevState::load(&directory)?;
    let dev_runs = dev.as_ref().is_some_and(|state| state.replicas().any(Node::alive));
    let login = if dev_runs { None } else { login()? };
    let dev = dev.map(|state| AccessFile { endpoints: state.endpoints(), ..AccessFile::default() });
    login.or(dev).ok_or_else(|| {
        Failure::new(
            format!(
                "no cluster is known: you aren't logged in, and {} has no dev cluster",
                directory.display()
            ),
            "gridctl up to start one, or gridctl login FILE",
        )
    })
}

/// Reads an access file. The endpoints of the command line replace its own.
pub(super) fn read(path: &Path, global: &Global) -> Result<AccessFile> {
    let mut file = AccessFile::read(path)?;
    if let Some(endpoints) = global.given_endpoints()? {
        file.endpoints = endpoints;
    }
    Ok(file)
}

/// Returns the file from which a command with a token has it.
pub(crate) fn path(global: &Global) -> Option<PathBuf> {
    given_path(global).or_else(login_path)
}

fn given_path(global: &Global) -> Option<PathBuf> {
    global.access.clone().or_else(|| path_variable("RAFTGRID_ACCESS"))
}

/// Returns `None` if the user has no home directory.
pub(crate) fn config_folder() -> Option<PathBuf> {
    let in_home = || path_variable("HOME").map(|home| home.join(".config"));
    path_variable("XDG_CONFIG_HOME").or_else(in_home)
}

/// Returns where `gridctl login` keeps its file.
pub(super) fn login_path() -> Option<PathBuf> {
    Some(config_folder()?.join("raftgrid/access.json"))
}

fn login() -> Result<Option<AccessFile>> {
    let Some(path) = login_path().filter(|path| path.exists()) else { return Ok(None) };
    let file = AccessFile::read(&path);
    file.map(Some)
        .map_err(|error| Failure::new(error.to_string(), "gridctl login FILE, or gridctl logout"))
}

/// An empty variable counts as unset.
pub(crate) fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}
