//! Gives an attempt its inputs: resolves their names, fetches them, and links to them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{ArtifactInfo, Task};

use super::control::Control;
use super::task_data::{SetupError, Workload, os_error};
use crate::control_plane::ControlPlane;
use crate::executor::LeaseId;
use crate::files::input_links;
use crate::files::input_request::InputRequest;
use crate::files::input_tree::InputFetch;
use crate::files::inputs::Input;
use crate::machine::task_user::{TaskUser, act_as};
use crate::peers::Gang;
use crate::shared::Shared;

/// Folder in the attempt's folder with links to its inputs.
pub(crate) const INPUTS_FOLDER: &str = "inputs";

/// An input, and the artifact that its name meant when the attempt began.
pub(super) type ResolvedInput<'a> = (InputRequest<'a>, ArtifactInfo);

/// Also refuses a path that can't work, before the download.
pub(super) fn resolve<'a>(
    shared: &Shared,
    task: &'a Task,
    plan: &'a Workload,
    user: Option<&'a TaskUser>,
    control_plane: &'a dyn ControlPlane,
    control: &'a Control,
) -> Result<Vec<ResolvedInput<'a>>, SetupError> {
    let mut inputs = Vec::new();
    for (name, artifact) in plan.inputs() {
        let pinned = task.pinned_inputs.iter().find(|pinned| pinned.key == *artifact);
        let request = InputRequest {
            name,
            artifact: pinned.map_or(artifact, |pinned| &pinned.value).as_str(),
            group: group_of(task.get_principal()),
            user,
            control_plane,
            control,
        };
        input_links::has_link(&request.path(), task.get_spec())?;
        let mut info = request.resolve()?;
        // The list of accepted code needs a digest that this worker has computed itself.
        if shared.config.accepted_code.is_some() && info.is_tree && request.is_tree(&info) {
            let transfers = &shared.table.transfers;
            let fetch = InputFetch {
                request: &request,
                info: &info,
                transfers,
                gang: None,
                free_space: &drop,
            };
            info.digest = fetch.open(&shared.config.dir)?.1.content_digest().to_vec();
        }
        inputs.push((request, info));
    }
    Ok(inputs)
}

/// Gets each input into the cache, and puts a link to it into `folder`.
pub(super) fn fetch(
    shared: &Shared,
    lease: &LeaseId,
    task: &Task,
    inputs: &[ResolvedInput<'_>],
    folder: &Path,
) -> Result<Vec<Arc<Input>>, SetupError> {
    let free_space = &|bytes| shared.free_space(bytes, Some(lease));
    let has_trees = inputs.iter().any(|(request, info)| request.is_tree(info));
    let meet = || Gang::meet(&shared.table.shelves, &shared.control_plane, lease, task);
    let gang = has_trees.then(meet).flatten();
    let transfers = &shared.table.transfers;
    let fetch = |(request, info): &ResolvedInput<'_>| {
        let fetch = InputFetch { request, info, transfers, gang: gang.as_ref(), free_space };
        let input = shared.inputs.get(&fetch).inspect_err(|_| fetch.withdraw())?;
        let linked = input_links::create(folder, &request.path(), &input.path);
        linked.map(|()| input).map_err(os_error("link an input"))
    };
    inputs.iter().map(fetch).collect()
}

/// The links to the inputs in a task's working folder, each with its target.
pub(crate) struct WorkingLinks(Vec<(PathBuf, PathBuf)>);

impl WorkingLinks {
    pub(super) fn create(
        task: &Task,
        resolved: &[ResolvedInput<'_>],
        inputs: &[Arc<Input>],
        folder: &Path,
    ) -> Result<Self, SetupError> {
        let uid = folder.metadata().map_err(os_error("link an input"))?.uid();
        let mut links = Vec::new();
        for ((request, _), input) in resolved.iter().zip(inputs) {
            let path = request.path();
            if input_links::has_link(&path, task.get_spec())? {
                // Root must not work by path in a folder that a task can change.
                let owner = request.user.filter(|user| user.uid == uid);
                let linked = act_as(owner, || input_links::create(folder, &path, &input.path));
                linked.map_err(os_error("link an input"))?;
                links.push((folder.join(path), input.path.clone()));
            }
        }
        Ok(Self(links))
    }

    /// Call it when the program has ended, so that an output around a link doesn't get the input.
    pub(super) fn remove(&self, user: Option<&TaskUser>) {
        for (link, target) in &self.0 {
            // If the link stays, such an output is refused, because the link leads out of it.
            let _ = act_as(user, || input_links::remove(link, target));
        }
    }
}
