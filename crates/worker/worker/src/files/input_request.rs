//! One input of an attempt: its path, and the artifact that it names.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::exit_code;
use raftgrid_proto::outputs::{FOLDER_KIND, FOLDER_SUFFIX, OUTPUT_KIND};
use raftgrid_proto::v1::ArtifactInfo;

use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::limits::INPUT_MISSING_MS;
use crate::machine::task_user::TaskUser;
use crate::process::control::Control;
use crate::process::task_data::SetupError;

pub(super) const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct InputRequest<'a> {
    /// The path of the file or folder for the task.
    pub(crate) name: &'a str,
    pub(crate) artifact: &'a str,
    pub(crate) group: &'a str,
    pub(crate) user: Option<&'a TaskUser>,
    pub(crate) control_plane: &'a dyn ControlPlane,
    pub(crate) control: &'a Control,
}

impl InputRequest<'_> {
    /// Returns `name` as a relative path. `task_data::plan` has checked it.
    pub(crate) fn path(&self) -> PathBuf {
        raftgrid_proto::inputs::plain_path(self.name).unwrap_or_default()
    }

    /// Returns the last part of the path. Only that matters to the cache.
    pub(super) fn file_name(&self) -> &str {
        raftgrid_proto::outputs::name_of(self.name)
    }

    /// Asks the cluster which artifact this input is.
    pub(crate) fn resolve(&self) -> Result<ArtifactInfo, SetupError> {
        let stat = |name: &str| self.control_plane.stat_artifact(name);
        self.ask(|| match stat(self.artifact) {
            Err(error @ ControlPlaneError::NotFound(_)) if self.artifact.contains("/outputs/") => {
                stat(&format!("{}{FOLDER_SUFFIX}", self.artifact)).or(Err(error))
            }
            answer => answer,
        })
    }

    /// Repeats a call while the cluster is unavailable.
    pub(super) fn ask<T>(
        &self,
        mut call: impl FnMut() -> Result<T, ControlPlaneError>,
    ) -> Result<T, SetupError> {
        let Self { artifact, control, .. } = self;
        let begun_ms = boottime_ms();
        loop {
            let (code, why) = match call() {
                Ok(answer) => return Ok(answer),
                // The replica may lag behind the one that assigned the task.
                Err(ControlPlaneError::NotFound(_))
                    if boottime_ms() - begun_ms < INPUT_MISSING_MS && control.pause(PAUSE) =>
                {
                    continue;
                }
                Err(error) if error.retryable() && control.pause(PAUSE) => continue,
                Err(ControlPlaneError::NotFound(cause)) => {
                    (exit_code::NO_INPUT, format!("there is no artifact `{artifact}` ({cause})"))
                }
                Err(ControlPlaneError::Denied(why)) => (exit_code::NO_INPUT, why),
                Err(error) => (exit_code::TRY_AGAIN, error.to_string()),
            };
            return Err(self.error(code, why));
        }
    }

    /// A folder becomes a tar file if the task names it so.
    pub(crate) fn is_folder(&self, info: &ArtifactInfo) -> bool {
        let wants_tar = self.file_name().ends_with(FOLDER_SUFFIX);
        (has_tar_form(info) && !wants_tar) || info.kind == SNAPSHOT_KIND
    }

    /// Whether it is fetched piece by piece. Other inputs come as one stream.
    pub(crate) fn is_tree(&self, info: &ArtifactInfo) -> bool {
        self.is_folder(info) || (info.is_tree && !has_tar_form(info))
    }

    pub(super) fn error(&self, code: i32, why: impl Display) -> SetupError {
        SetupError::new(code, format!("input `{}`: {why}", self.name))
    }
}

fn has_tar_form(info: &ArtifactInfo) -> bool {
    info.kind == FOLDER_KIND || (info.kind == OUTPUT_KIND && info.name.ends_with(FOLDER_SUFFIX))
}
