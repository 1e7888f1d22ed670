//! The steps of `Stage` that give a task its inputs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_proto::groups::group_of;
use raftgrid_proto::inputs::PLACEHOLDER;
use raftgrid_proto::v1::ArtifactInfo;

use super::stage::{INPUTS_FOLDER, Program, Stage, Staged};
use super::task_data::{SetupError, Workload, os_error};
use crate::control_plane::ControlPlane;
use crate::files::input_links;
use crate::files::inputs::{Input, InputRequest};
use crate::machine::task_user::{TaskUser, act_as};

/// An input, and the artifact that its name meant when the attempt began.
pub(super) type ResolvedInput<'a> = (InputRequest<'a>, ArtifactInfo);

impl Stage<'_> {
    /// Also refuses a path that can't work, before the download.
    pub(super) fn resolve_inputs<'b>(
        &'b self,
        plan: &'b Workload,
        control_plane: &'b dyn ControlPlane,
    ) -> Result<Vec<ResolvedInput<'b>>, SetupError> {
        let mut inputs = Vec::new();
        for (name, artifact) in plan.inputs() {
            let pinned = self.task.pinned_inputs.iter().find(|pinned| pinned.key == *artifact);
            let request = InputRequest {
                name,
                artifact: pinned.map_or(artifact, |pinned| &pinned.value).as_str(),
                group: group_of(self.task.get_principal()),
                user: self.user,
                control_plane,
                control: self.control,
            };
            input_links::has_link(&request.path(), self.task.get_spec())?;
            let info = request.resolve()?;
            inputs.push((request, info));
        }
        Ok(inputs)
    }

    /// Puts a link to each input into the folder RAFTGRID_INPUTS.
    pub(super) fn fetch_inputs(
        &self,
        inputs: &[ResolvedInput<'_>],
    ) -> Result<Vec<Arc<Input>>, SetupError> {
        let folder = self.folder.join(INPUTS_FOLDER);
        let make_room = |bytes| self.shared.free_space(bytes, Some(self.lease));
        let fetch = |(request, info): &ResolvedInput<'_>| {
            let input = self.shared.inputs.get(request, info, &make_room)?;
            let linked = input_links::create(&folder, &request.path(), &input.path);
            linked.map(|()| input).map_err(os_error("link an input"))
        };
        inputs.iter().map(fetch).collect()
    }

    /// Puts links into the working folder, with the rights of `owner`. Returns each link with its
    /// target.
    pub(super) fn link_inputs(
        &self,
        resolved: &[ResolvedInput<'_>],
        inputs: &[Arc<Input>],
        folder: &Path,
        owner: Option<&TaskUser>,
    ) -> Result<Vec<(PathBuf, PathBuf)>, SetupError> {
        let mut links = Vec::new();
        for ((request, _), input) in resolved.iter().zip(inputs) {
            let path = request.path();
            if input_links::has_link(&path, self.task.get_spec())? {
                let linked = act_as(owner, || input_links::create(folder, &path, &input.path));
                linked.map_err(os_error("link an input"))?;
                links.push((folder.join(path), input.path.clone()));
            }
        }
        Ok(links)
    }

    /// Replaces `{inputs}` in the arguments of a task that has inputs.
    pub(super) fn name_inputs_folder(&self, plan: &Workload, program: &mut Program) {
        let Program::Exec(argv) = program else { return };
        if plan.inputs().next().is_some() {
            let folder = self.folder.join(INPUTS_FOLDER).display().to_string();
            argv.iter_mut().for_each(|word| *word = word.replace(PLACEHOLDER, &folder));
        }
    }
}

impl Staged {
    /// Call it when the program has ended, so that an output around a link doesn't get the input.
    pub(super) fn remove_input_links(&self, user: Option<&TaskUser>) {
        for (link, target) in &self.input_links {
            // If the link stays, such an output is refused, because the link leads out of it.
            let _ = act_as(user, || input_links::remove(link, target));
        }
    }
}
