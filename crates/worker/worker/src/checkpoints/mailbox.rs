//! Carries the messages of a gang in replicated keys: one for each member's report, and one for the
//! plan. The cluster deletes them with the job, and refuses the writes of an old attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftgrid_checkpoints::core::messages::{Plan, Report};
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::limits::KV_VALUE_BYTES_MAX;
use raftgrid_proto::v1::{AddRequest, Task, TaskStatus};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::attempt::CheckpointAttempt;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::executor::LeaseId;
use crate::limits::LISTING_BYTES_PER_MS;

const PLAN: &str = "plan";
const FIRST_PLACE: &str = "first-place";

pub(super) struct Mailbox {
    control_plane: Arc<dyn ControlPlane>,
    lease: LeaseId,
    job_id: String,
    prefix: String,
    members: u32,
    /// The message that this member has sent last.
    sent: Vec<u8>,
    /// It sends nothing before this time.
    next_ms: u64,
    /// The revisions of the reports that it has read, by rank.
    revisions: BTreeMap<u32, u64>,
}

impl Mailbox {
    pub(super) fn new(attempt: CheckpointAttempt<'_>) -> Self {
        let task = attempt.task;
        Self {
            control_plane: attempt.control_plane(),
            lease: attempt.lease.clone(),
            job_id: task.job_id.clone(),
            prefix: format!(
                "{}checkpoints/{}/",
                key_prefix(group_of(&task.principal)),
                task.job_id
            ),
            members: attempt.members(),
            sent: Vec::new(),
            next_ms: 0,
            revisions: BTreeMap::new(),
        }
    }

    pub(super) fn send_report(
        &mut self,
        rank: u32,
        report: &Report,
    ) -> Result<(), ControlPlaneError> {
        self.send(&rank.to_string(), report).map(drop)
    }

    /// Returns whether the others can read this plan. If not, call it again.
    pub(super) fn send_plan(&mut self, plan: &Plan) -> Result<bool, ControlPlaneError> {
        if self.members == 1 { Ok(true) } else { self.send(PLAN, plan) }
    }

    pub(super) fn plan(&self) -> Result<Option<Plan>, ControlPlaneError> {
        self.receive(PLAN)
    }

    /// Says that rank 0 has its working folder. Returns whether the others can read that.
    pub(super) fn send_first_place(&mut self) -> Result<bool, ControlPlaneError> {
        if self.members == 1 { Ok(true) } else { self.send(FIRST_PLACE, &()) }
    }

    pub(super) fn first_place(&self) -> Result<Option<()>, ControlPlaneError> {
        self.receive(FIRST_PLACE)
    }

    /// Passes the reports that have changed to `receive`, in the order in which they were sent.
    pub(super) fn read_reports(
        &mut self,
        mut receive: impl FnMut(u32, &Report),
    ) -> Result<(), ControlPlaneError> {
        if self.members == 1 {
            return Ok(());
        }
        let mut keys = self.control_plane.list_keys(&self.prefix)?;
        keys.sort_by_key(|key| key.revision);
        for key in keys {
            let name = key.key.strip_prefix(&self.prefix).unwrap_or_default();
            let Some(rank) = name.parse().ok().filter(|rank| (1..self.members).contains(rank))
            else {
                continue;
            };
            if self.revisions.get(&rank) != Some(&key.revision) {
                self.receive(name)?.inspect(|report| receive(rank, report));
                self.revisions.insert(rank, key.revision);
            }
        }
        Ok(())
    }

    /// Returns the ranks of this attempt whose leases have ended.
    pub(super) fn lost_ranks(&self) -> Result<BTreeSet<u32>, ControlPlaneError> {
        if self.members == 1 {
            return Ok(BTreeSet::new());
        }
        let has_lease = |task: &&Task| {
            let is_active = matches!(task.status, TaskStatus::ASSIGNED | TaskStatus::RUNNING);
            is_active && task.lease_epoch == self.lease.epoch
        };
        let mut lost = BTreeSet::from_iter(0..self.members);
        for task in self.control_plane.members(&self.job_id)?.iter().filter(has_lease) {
            lost.remove(&task.get_gang_place().rank);
        }
        Ok(lost)
    }

    fn send(&mut self, name: &str, message: &impl Serialize) -> Result<bool, ControlPlaneError> {
        let data = serde_json::to_vec(&(self.lease.epoch, message)).expect("it is plain data");
        if data == self.sent || boottime_ms() < self.next_ms {
            return Ok(data == self.sent);
        }
        if data.len() > KV_VALUE_BYTES_MAX {
            let why = "this attempt has written too many files; keep fewer checkpoints";
            return Err(ControlPlaneError::Invalid(why.to_owned()));
        }
        // A failed call may have had its effect.
        self.sent.clear();
        self.control_plane.put_key(AddRequest {
            key: format!("{}{name}", self.prefix),
            data: data.clone(),
            task_id: self.lease.task_id.clone(),
            lease_epoch: self.lease.epoch,
            job_id: self.job_id.clone(),
            ..AddRequest::default()
        })?;
        self.next_ms = boottime_ms() + data.len() as u64 / LISTING_BYTES_PER_MS;
        self.sent = data;
        Ok(true)
    }

    /// Returns `None` if the key has no message of this attempt.
    fn receive<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, ControlPlaneError> {
        let data = self.control_plane.get_key(&format!("{}{name}", self.prefix))?;
        let message = data.and_then(|data| serde_json::from_slice::<(u64, T)>(&data).ok());
        Ok(message.filter(|(epoch, _)| *epoch == self.lease.epoch).map(|(_, message)| message))
    }
}
