//! What each row counts towards the quota of its group.

use protobuf::Message;
use protobuf::reflect::{ReflectFieldRef, ReflectValueRef};
use raftgrid_proto::groups::{group_of, group_of_key};
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, GroupResources, JobRow, KvLeaseRow, KvRow, ScheduleRow, TaskRow,
    TaskStatus,
};

use crate::limits::{LIST_ENTRY_BYTES, ROW_BYTES};

/// A field of `GroupResources`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    OpenTasks,
    KeyBytes,
    ArtifactBytes,
    SpecBytes,
    RecordBytes,
    Schedules,
    Leases,
}

impl Resource {
    pub(crate) const ALL: [Self; 7] = [
        Self::OpenTasks,
        Self::KeyBytes,
        Self::ArtifactBytes,
        Self::SpecBytes,
        Self::RecordBytes,
        Self::Schedules,
        Self::Leases,
    ];

    pub(crate) fn amount(self, resources: &GroupResources) -> u64 {
        match self {
            Self::OpenTasks => resources.open_tasks,
            Self::KeyBytes => resources.key_bytes,
            Self::ArtifactBytes => resources.artifact_bytes,
            Self::SpecBytes => resources.spec_bytes,
            Self::RecordBytes => resources.record_bytes,
            Self::Schedules => resources.schedules,
            Self::Leases => resources.leases,
        }
    }

    pub(crate) fn amount_mut(self, resources: &mut GroupResources) -> &mut u64 {
        match self {
            Self::OpenTasks => &mut resources.open_tasks,
            Self::KeyBytes => &mut resources.key_bytes,
            Self::ArtifactBytes => &mut resources.artifact_bytes,
            Self::SpecBytes => &mut resources.spec_bytes,
            Self::RecordBytes => &mut resources.record_bytes,
            Self::Schedules => &mut resources.schedules,
            Self::Leases => &mut resources.leases,
        }
    }
}

/// A row that belongs to a group.
pub(crate) trait Counted {
    /// "": no group owns it.
    fn group(&self) -> &str;
    fn usage(&self) -> GroupResources;
}

/// Returns about how much memory a row with this spec takes. The encoded size alone would be far
/// too low for long lists of short texts.
pub(crate) fn row_bytes(spec: &dyn Message) -> u64 {
    ROW_BYTES + u64::from(spec.compute_size()) + LIST_ENTRY_BYTES * list_entries(spec)
}

/// Counts the entries of all lists in a message, at any depth.
fn list_entries(message: &dyn Message) -> u64 {
    let inside = |value: ReflectValueRef<'_>| match value {
        ReflectValueRef::Message(message) => list_entries(message),
        _ => 0,
    };
    let fields =
        message.descriptor().fields().iter().map(|field| match field.get_reflect(message) {
            ReflectFieldRef::Repeated(list) => {
                (0..list.len()).map(|at| 1 + inside(list.get(at).as_ref())).sum()
            }
            ReflectFieldRef::Map(map) => map.len() as u64,
            ReflectFieldRef::Optional(value) => value.map_or(0, inside),
        });
    fields.sum()
}

/// The leader keeps a row in memory while it is live.
fn of_row(bytes: u64, is_live: bool) -> GroupResources {
    GroupResources {
        spec_bytes: if is_live { bytes } else { 0 },
        record_bytes: bytes,
        ..GroupResources::default()
    }
}

impl Counted for TaskRow {
    fn group(&self) -> &str {
        group_of(&self.get_task().principal)
    }

    fn usage(&self) -> GroupResources {
        let task = self.get_task();
        let is_open = !matches!(task.status, TaskStatus::COMPLETED | TaskStatus::FAILED);
        let parameters: usize =
            task.parameters.iter().map(|it| it.key.len() + it.value.len()).sum();
        let mut usage = of_row(
            row_bytes(task.get_spec()) + (task.task_data.len() + parameters) as u64,
            is_open,
        );
        usage.record_bytes += task.result_data.len() as u64;
        GroupResources { open_tasks: u64::from(is_open), ..usage }
    }
}

impl Counted for JobRow {
    fn group(&self) -> &str {
        group_of(&self.get_job().principal)
    }

    fn usage(&self) -> GroupResources {
        let job = self.get_job();
        let mut usage = of_row(row_bytes(job.get_spec()), !job.phase.is_over());
        usage.record_bytes += self.ledger_bytes;
        usage
    }
}

impl Counted for ScheduleRow {
    fn group(&self) -> &str {
        group_of(&self.get_schedule().principal)
    }

    fn usage(&self) -> GroupResources {
        let schedule = self.get_schedule();
        let bytes = if schedule.has_job() {
            row_bytes(schedule.get_job())
        } else {
            row_bytes(schedule.get_task())
        };
        GroupResources { schedules: 1, ..of_row(bytes, true) }
    }
}

impl Counted for ArtifactRow {
    fn group(&self) -> &str {
        group_of(&self.principal)
    }

    /// An artifact counts until its deletion starts.
    fn usage(&self) -> GroupResources {
        if self.state == ArtifactState::ARTIFACT_DELETING || self.is_archive {
            return GroupResources::default();
        }
        GroupResources {
            artifact_bytes: if self.has_lineage() { 0 } else { self.total_bytes },
            ..of_row(ROW_BYTES, false)
        }
    }
}

/// Returns the group of a key, or "" if no group owns it.
pub(crate) fn key_group(key: &[u8]) -> &str {
    group_of_key(key).unwrap_or_default()
}

/// Only the current version of a key counts.
impl Counted for KvRow {
    fn group(&self) -> &str {
        key_group(&self.key)
    }

    fn usage(&self) -> GroupResources {
        let key_bytes = (self.key.len() + self.value.len()) as u64 + self.value_bytes;
        GroupResources { key_bytes, ..GroupResources::default() }
    }
}

impl Counted for KvLeaseRow {
    fn group(&self) -> &str {
        group_of(&self.principal)
    }

    fn usage(&self) -> GroupResources {
        GroupResources { leases: 1, ..GroupResources::default() }
    }
}
