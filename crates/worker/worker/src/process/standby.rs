//! Prepares an idle node to replace a machine of a running gang. The leader names the attempt, and
//! the cluster lets this node read what that attempt reads.

use std::sync::Arc;

use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use slog::info;

use super::attempt;
use super::control::Control;
use super::task_data::SetupError;
use crate::control_plane::control_plane_of;
use crate::executor::{LeaseId, StopSignal};
use crate::files::folders;
use crate::files::home::Home;
use crate::shared::Shared;

/// Dropping it stops the work. What has arrived stays in the caches.
pub(crate) struct Standby {
    pub(crate) lease: LeaseId,
    control: Arc<Control>,
}

impl Standby {
    pub(crate) fn start(shared: Arc<Shared>, lease: LeaseId) -> Self {
        let standby = Self { lease: lease.clone(), control: Arc::default() };
        let control = standby.control.clone();
        let run = move || {
            let outcome = fetch(&shared, &lease, &control)
                .map_or_else(|it| it.reason, |()| "ready".to_owned());
            let task_id = &lease.task_id;
            info!(shared.logger, "standby ended"; "task_id" => task_id, "outcome" => outcome);
            let own = own_name(&lease);
            // What can't be deleted now is deleted like the folder of an ended attempt.
            let _ = folders::remove(&shared.attempt_folder(&own));
            Home::remove(&shared.home(&own));
            shared.running.lock().remove(&own.file_name());
        };
        // Without the thread, the next attempt fetches all by itself.
        let _ = std::thread::Builder::new().name("standby".to_owned()).spawn(run);
        standby
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.control.stop(StopSignal::Kill);
    }
}

/// Names its folders. Those of the attempt itself may be on a disk that both nodes share.
pub(crate) fn own_name(lease: &LeaseId) -> LeaseId {
    LeaseId { task_id: format!("{}/standby", lease.task_id), epoch: lease.epoch }
}

fn fetch(shared: &Shared, lease: &LeaseId, control: &Control) -> Result<(), SetupError> {
    let failed = |why: &str| SetupError::new(exit_code::TRY_AGAIN, why);
    let control_plane = control_plane_of(&shared.control_plane, lease);
    let (job_id, _) = lease.task_id.rsplit_once('/').ok_or_else(|| failed("it has no gang"))?;
    let pins = control.retry(|| control_plane.job(job_id))?.pins;
    let members = control.retry(|| control_plane.members(job_id))?;
    let member = members.into_iter().find(|task| task.task_id == lease.task_id);
    let mut task = member.ok_or_else(|| failed("its task is gone"))?;
    // The members serve only each other.
    task.clear_gang_place();
    let pin = |key: &str, _: &str| {
        let pin = pins.iter().find(|pin| pin.key == key);
        pin.map(|it| it.value.clone()).ok_or_else(|| failed("the job lacks a pin for this node"))
    };
    shared
        .running
        .lock()
        .insert(own_name(lease).file_name(), shared.cache(group_of(&task.principal)));
    attempt::fetch_ahead(shared, lease, &own_name(lease), &task, control, &pin)
}
