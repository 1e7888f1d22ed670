//! The view of the whole cluster. It applies each row change to the object that the row describes.

use std::collections::{BTreeMap, BTreeSet};

use protobuf::ProtobufEnum as _;
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, ContributionRow, Eligibility, GroupRow, JobRow, KvLeaseRow,
    KvStateRow, MetaRow, Node, NodeRow, Phase, Queue, QueueRow, RetentionClass, RoundRow,
    ScheduleRow, TaskRow, TaskStatus,
};
use raftgrid_state_machine::predicates::{eligible, has_room};
use raftgrid_state_machine::{
    BUNDLE_KIND, Change, LOG_KIND, RowsError, SHARD_STATE_KIND, Table, views,
};

use super::job::JobView;
use super::touched::{Ended, Touched};
use super::{decode, number};
use crate::limits::{AVOIDED_NODES_MAX, BUNDLE_UNUSED_MS, LOG_KEPT_MS, STATE_UNNAMED_MS};

/// An artifact that will be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// Cluster time of the deletion. Applies to uploads that are not committed by then, and to logs
    /// and shard states at the end of their retention.
    Expires(u64),
    /// The first phase of the deletion was done at this cluster time.
    Deleting(u64),
}

/// A node on which attempts of a pending task failed. The leader keeps this in memory, not in the
/// log: it is only a hint, a new leader learns it again, and in the row it would grow with every
/// failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Avoided {
    pub(crate) node_id: String,
    /// Number of failed attempts.
    pub(crate) times: u32,
    /// It is a black hole for the job, so the task waits for another node however long that takes.
    pub(crate) is_barred: bool,
}

fn has_failures(row: &TaskRow) -> bool {
    row.user_failures > 0 || row.infrastructure_failures > 0
}

#[derive(Debug, Default)]
pub(crate) struct View {
    /// From the last Meta row.
    pub(crate) cluster_time_ms: u64,
    pub(crate) cluster_version: u64,
    pub(crate) lacks_leases: bool,
    /// Open tasks by sequence, without payload and result.
    pub(crate) tasks: BTreeMap<u64, TaskRow>,
    task_ids: BTreeMap<String, u64>,
    by_node: BTreeMap<String, BTreeSet<u64>>,
    by_job: BTreeMap<u64, BTreeSet<u64>>,
    /// Nodes on which attempts of a pending task failed, the newest last.
    avoided: BTreeMap<u64, Vec<Avoided>>,
    pub(crate) queues: BTreeMap<String, Queue>,
    pub(crate) nodes: BTreeMap<String, NodeRow>,
    /// The nodes that are draining, or that are cordoned for some time.
    pub(crate) draining: BTreeSet<String>,
    pub(crate) jobs: BTreeMap<u64, JobView>,
    /// The jobs of `driven_jobs`.
    driven: BTreeSet<u64>,
    job_ids: BTreeMap<String, u64>,
    /// By artifact id, with the revision of its row.
    pub(crate) removal: BTreeMap<u64, (Removal, u64)>,
    /// Sequences of finished tasks whose dependents are not all resolved.
    pub(crate) unresolved: BTreeSet<u64>,
    pub(crate) schedules: BTreeMap<String, ScheduleRow>,
    /// How many more tasks each group with a row may have.
    pub(crate) tasks_left: BTreeMap<String, u64>,
    pub(crate) kv: KvStateRow,
    /// The log position at which each lease of keys was granted.
    pub(crate) kv_leases: BTreeMap<i64, u64>,
    /// The highest log position found in a row. All changes up to it are applied here, possibly
    /// more.
    pub(crate) newest_position: u64,
}

impl View {
    pub(crate) fn task_by_id(&self, task_id: &str) -> Option<(u64, &TaskRow)> {
        let sequence = *self.task_ids.get(task_id)?;
        Some((sequence, self.tasks.get(&sequence)?))
    }

    pub(crate) fn job_by_id(&self, job_id: &str) -> Option<(u64, &JobView)> {
        let sequence = *self.job_ids.get(job_id)?;
        Some((sequence, self.jobs.get(&sequence)?))
    }

    /// Returns the jobs for which controllers may have something to do: train jobs, jobs with
    /// sites, arrays that have elements left, and ended jobs with open tasks. The others only wait
    /// for their tasks, and there may be many.
    pub(crate) fn driven_jobs(&self) -> impl Iterator<Item = (u64, &JobView)> {
        self.driven.iter().filter_map(|sequence| Some((*sequence, self.jobs.get(sequence)?)))
    }

    /// Returns the sequences of the tasks whose lease the node holds.
    pub(crate) fn leases_of_node(&self, node_id: &str) -> Vec<u64> {
        self.by_node.get(node_id).map(|tasks| tasks.iter().copied().collect()).unwrap_or_default()
    }

    /// Returns the open tasks of a job, ordered by sequence.
    pub(crate) fn tasks_of_job(&self, job: u64) -> impl Iterator<Item = (u64, &TaskRow)> {
        self.by_job
            .get(&job)
            .into_iter()
            .flatten()
            .filter_map(|task| Some((*task, self.tasks.get(task)?)))
    }

    /// Returns whether the lease (task, epoch) is open.
    pub(crate) fn lease_is_open(&self, task_id: &str, epoch: u64) -> bool {
        epoch != 0 && self.task_by_id(task_id).is_some_and(|(_, row)| row.open_epoch == epoch)
    }

    /// Applies a row change.
    pub(crate) fn apply(&mut self, change: &Change) -> Result<Touched, RowsError> {
        let value = change.value.as_deref();
        match change.table {
            Table::Meta => self.apply_meta(value),
            Table::Task => self.apply_task(number(&change.key, 0)?, value),
            Table::Node => self.apply_node(&change.key, value),
            Table::Queue => self.apply_queue(&change.key, value),
            Table::Job => self.apply_job(number(&change.key, 0)?, value),
            Table::Round => self.apply_round(number(&change.key, 0)?, value),
            Table::Contribution => self.apply_contribution(number(&change.key, 0)?, value),
            Table::Assignment => self.apply_assignment(&change.key, value),
            Table::Artifact => self.apply_artifact(number(&change.key, 0)?, value),
            Table::Dependent => self.apply_dependent(&change.key, value.is_some()),
            Table::Schedule => self.apply_schedule(&change.key, value),
            Table::Group => self.apply_group(&change.key, value),
            Table::Retention => apply_retention(&change.key, value.is_some()),
            Table::KvState => {
                self.kv = decode(value)?.unwrap_or_default();
                Ok(Touched::KvHistory)
            }
            Table::Checkpoints => {
                Ok(decode(value)?.map(Box::new).map_or(Touched::Nothing, Touched::Checkpoints))
            }
            Table::KvLease => self.apply_kv_lease(number(&change.key, 0)? as i64, value),
            Table::OpenElement
            | Table::Secret
            | Table::Token
            | Table::TokenByNode
            | Table::ArrayChunk
            | Table::TaskById
            | Table::TaskByStatus
            | Table::TaskByNode
            | Table::TaskByJob
            | Table::JobById
            | Table::ArtifactByName
            | Table::Request
            | Table::RequestByAge
            | Table::Member
            | Table::TaskByQueue
            | Table::Digest
            | Table::Kv
            | Table::KvByJob
            | Table::KvOld
            | Table::KvEvent
            | Table::KvByLease
            | Table::CurvePoint
            | Table::Accounting
            | Table::Failure
            | Table::KeptRound
            | Table::Archive
            | Table::ArchivedRound
            | Table::ChunkByDigest
            | Table::Hold
            | Table::GpuFault
            | Table::LogPiece
            | Table::ArtifactByJob
            | Table::ArtifactReference
            | Table::RemovalCursor
            | Table::Name
            | Table::Usage => Ok(Touched::Nothing),
        }
    }

    fn apply_kv_lease(&mut self, lease: i64, value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let row = decode::<KvLeaseRow>(value)?;
        match &row {
            Some(row) => self.kv_leases.insert(lease, row.granted),
            None => self.kv_leases.remove(&lease),
        };
        Ok(Touched::KvLease(lease, row))
    }

    fn apply_group(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let group = String::from_utf8_lossy(key).into_owned();
        match decode::<GroupRow>(value)? {
            Some(row) => self.tasks_left.insert(group, views::tasks_left(row.get_group())),
            None => self.tasks_left.remove(&group),
        };
        Ok(Touched::Nothing)
    }

    /// Only keys that begin with 0 concern the leader.
    fn apply_dependent(&mut self, key: &[u8], present: bool) -> Result<Touched, RowsError> {
        let first = number(key, 0)?;
        let task = number(key, 8)?;
        if first != 0 {
            return Ok(Touched::Nothing);
        }
        if present {
            self.unresolved.insert(task);
        } else {
            self.unresolved.remove(&task);
        }
        Ok(Touched::Unresolved(task))
    }

    fn apply_schedule(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let id = String::from_utf8_lossy(key).into_owned();
        match decode::<ScheduleRow>(value)? {
            Some(row) => {
                self.observe(row.get_schedule().revision);
                self.schedules.insert(id.clone(), row);
            }
            None => {
                self.schedules.remove(&id);
            }
        }
        Ok(Touched::Schedule(id))
    }

    fn observe(&mut self, position: u64) {
        self.newest_position = self.newest_position.max(position);
    }

    fn apply_meta(&mut self, value: Option<&[u8]>) -> Result<Touched, RowsError> {
        if let Some(row) = decode::<MetaRow>(value)? {
            self.cluster_time_ms = self.cluster_time_ms.max(row.cluster_time_ms);
            self.cluster_version = row.cluster_version;
            self.lacks_leases = row.lacks_leases;
        }
        Ok(Touched::Meta)
    }

    fn apply_task(&mut self, sequence: u64, value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let left = self.holder(sequence);
        let was_stopping = self
            .tasks
            .get(&sequence)
            .is_some_and(|row| row.get_task().phase == Phase::PHASE_STOPPING);
        let had_failures = self.tasks.get(&sequence).is_some_and(has_failures);
        self.forget_task(sequence);
        let row = decode::<TaskRow>(value)?;
        let Some(mut row) =
            row.inspect(|row| self.observe(row.get_task().revision)).filter(|row| !is_over(row))
        else {
            self.avoided.remove(&sequence);
            return Ok(Touched::Task(sequence));
        };
        // A gradient clears a trainer's failures, so the count starts again.
        if had_failures && !has_failures(&row) {
            self.avoided.remove(&sequence);
        }
        let failed = row.open_epoch == 0 && row.get_task().phase == Phase::PHASE_BACKOFF;
        if let Some(node_id) = left.filter(|_| failed || (row.open_epoch == 0 && !was_stopping)) {
            self.avoid(sequence, node_id);
        }
        row.last_report.clear();
        let task = row.mut_task();
        task.task_data = Vec::new();
        task.result_data = String::new();
        self.task_ids.insert(task.task_id.clone(), sequence);
        let node_id = task.assigned_node_id.clone();
        if row.open_epoch != 0 {
            self.by_node.entry(node_id).or_default().insert(sequence);
        }
        if row.job_sequence != 0 || !row.get_task().job_id.is_empty() {
            self.by_job.entry(row.job_sequence).or_default().insert(sequence);
        }
        self.tasks.insert(sequence, row);
        Ok(Touched::Task(sequence))
    }

    /// Returns the node that holds the task's open lease.
    fn holder(&self, sequence: u64) -> Option<String> {
        let row = self.tasks.get(&sequence).filter(|row| row.open_epoch != 0)?;
        Some(row.get_task().assigned_node_id.clone())
    }

    /// Records that an attempt of the task failed on the node.
    fn avoid(&mut self, sequence: u64, node_id: String) {
        let nodes = self.avoided.entry(sequence).or_default();
        let known = nodes.iter().position(|known| known.node_id == node_id);
        let times = known.map_or(0, |at| nodes.remove(at).times) + 1;
        nodes.push(Avoided { node_id, times, is_barred: false });
        let excess = nodes.len().saturating_sub(AVOIDED_NODES_MAX);
        nodes.drain(..excess);
    }

    /// Returns the nodes on which attempts of the task failed, the newest last.
    pub(crate) fn failed_nodes(&self, task: u64) -> &[Avoided] {
        self.avoided.get(&task).map_or(&[], Vec::as_slice)
    }

    /// Returns the nodes outside of the newest placement of this member's gang that have room for
    /// it.
    pub(crate) fn spare_nodes<'a>(
        &'a self,
        member: &'a TaskRow,
    ) -> impl Iterator<Item = &'a NodeRow> {
        let task = member.get_task();
        let members = self.tasks_of_job(member.job_sequence).map(|(_, row)| row);
        let placed = members.filter(|row| row.get_task().lease_epoch == task.lease_epoch);
        let used =
            BTreeSet::from_iter(placed.filter_map(|row| Some(&row.attempts.last()?.node_id)));
        let fits = |node: &Node| eligible(task, node).and_then(|()| has_room(task, node)).is_ok();
        let is_spare = move |node: &Node| !used.contains(&node.node_id) && fits(node);
        self.nodes.values().filter(move |row| is_spare(row.get_node()))
    }

    fn forget_task(&mut self, sequence: u64) {
        let Some(old) = self.tasks.remove(&sequence) else { return };
        if self.task_ids.get(&old.get_task().task_id) == Some(&sequence) {
            self.task_ids.remove(&old.get_task().task_id);
        }
        remove_member(&mut self.by_node, &old.get_task().assigned_node_id, sequence);
        remove_member(&mut self.by_job, &old.job_sequence, sequence);
    }

    fn apply_node(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let node_id = String::from_utf8_lossy(key).into_owned();
        match decode::<NodeRow>(value)? {
            Some(row) => {
                self.observe(row.get_node().incarnation);
                if row.get_node().eligibility == Eligibility::DRAINING
                    || row.get_node().maintenance_until_ms != 0
                {
                    self.draining.insert(node_id.clone());
                } else {
                    self.draining.remove(&node_id);
                }
                self.nodes.insert(node_id.clone(), row);
            }
            None => {
                self.draining.remove(&node_id);
                self.nodes.remove(&node_id);
            }
        }
        Ok(Touched::Node(node_id))
    }

    fn apply_queue(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let name = String::from_utf8_lossy(key).into_owned();
        match decode::<QueueRow>(value)?.and_then(|row| row.queue.into_option()) {
            Some(queue) => {
                let old = self.queues.insert(name.clone(), queue.clone());
                // A change of the queue's usage does not matter: the planner computes usage from
                // the task rows.
                if old.is_some_and(|old| same_settings(&old, &queue)) {
                    return Ok(Touched::Nothing);
                }
            }
            None => {
                self.queues.remove(&name);
            }
        }
        Ok(Touched::Queue(name))
    }

    fn apply_job(&mut self, sequence: u64, value: Option<&[u8]>) -> Result<Touched, RowsError> {
        match decode::<JobRow>(value)? {
            Some(row) if !row.get_job().phase.is_over() || row.open_tasks > 0 => {
                self.observe(row.get_job().revision);
                self.job_ids.insert(row.get_job().job_id.clone(), sequence);
                if is_driven(&row) {
                    self.driven.insert(sequence);
                } else {
                    self.driven.remove(&sequence);
                }
                self.jobs.entry(sequence).or_default().row = row;
            }
            other => {
                if let Some(row) = other {
                    self.observe(row.get_job().revision);
                }
                self.forget_job(sequence);
            }
        }
        Ok(Touched::Job(sequence))
    }

    fn forget_job(&mut self, sequence: u64) {
        let Some(old) = self.jobs.remove(&sequence) else { return };
        self.driven.remove(&sequence);
        if self.job_ids.get(&old.row.get_job().job_id) == Some(&sequence) {
            self.job_ids.remove(&old.row.get_job().job_id);
        }
    }

    fn apply_round(&mut self, job: u64, value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let Some(row) = decode::<RoundRow>(value)? else { return Ok(Touched::Job(job)) };
        // Changes of one command are ordered by (table, key), so the job's row came first. If the
        // job is missing here, it has ended.
        let Some(view) = self.jobs.get_mut(&job) else { return Ok(Touched::Nothing) };
        view.put_round(row);
        Ok(Touched::Job(job))
    }

    fn apply_contribution(&mut self, job: u64, value: Option<&[u8]>) -> Result<Touched, RowsError> {
        let Some(row) = decode::<ContributionRow>(value)? else { return Ok(Touched::Job(job)) };
        self.observe(row.position);
        let Some(view) = self.jobs.get_mut(&job) else { return Ok(Touched::Nothing) };
        view.put_contribution(row);
        Ok(Touched::Job(job))
    }

    fn apply_assignment(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Touched, RowsError> {
        // The shard is in bytes 24 to 28.
        let job = number(key, 0)?;
        let round = number(key, 8)?;
        let shard = number(key, 20)? as u32;
        let Some(view) = self.jobs.get_mut(&job) else { return Ok(Touched::Nothing) };
        view.put_assignment(round, shard, key, value)?;
        Ok(Touched::Job(job))
    }

    fn apply_artifact(
        &mut self,
        artifact: u64,
        value: Option<&[u8]>,
    ) -> Result<Touched, RowsError> {
        self.observe(artifact);
        let row = decode::<ArtifactRow>(value)?;
        let removal = row.as_ref().and_then(|row| match row.state {
            ArtifactState::ARTIFACT_BEGUN if row.expires_ms != 0 => {
                Some(Removal::Expires(row.expires_ms))
            }
            ArtifactState::ARTIFACT_DELETING => Some(Removal::Deleting(row.expires_ms)),
            ArtifactState::ARTIFACT_COMMITTED if row.kind == LOG_KIND && row.expires_ms != 0 => {
                Some(Removal::Expires(row.expires_ms.saturating_add(LOG_KEPT_MS)))
            }
            // Its writer holds it. If a page keeps it too, only the hold ends.
            ArtifactState::ARTIFACT_COMMITTED if row.has_chunk() && row.expires_ms != 0 => {
                Some(Removal::Expires(row.expires_ms))
            }
            // No contribution refers to this state yet. The first one that does attaches it to its
            // job, and the state then no longer expires.
            ArtifactState::ARTIFACT_COMMITTED
                if row.kind == SHARD_STATE_KIND && row.expires_ms != 0 =>
            {
                Some(Removal::Expires(row.expires_ms.saturating_add(STATE_UNNAMED_MS)))
            }
            // No job, task or schedule has named the bundle yet. The first one that does keeps it.
            ArtifactState::ARTIFACT_COMMITTED
                if row.kind == BUNDLE_KIND && row.expires_ms != 0 && row.names.is_empty() =>
            {
                Some(Removal::Expires(row.expires_ms.saturating_add(BUNDLE_UNUSED_MS)))
            }
            ArtifactState::ARTIFACT_BEGUN | ArtifactState::ARTIFACT_COMMITTED => None,
        });
        match removal.zip(row.map(|row| row.revision)) {
            Some(removal) => self.removal.insert(artifact, removal),
            None => self.removal.remove(&artifact),
        };
        Ok(Touched::Artifact(artifact))
    }
}

fn apply_retention(key: &[u8], present: bool) -> Result<Touched, RowsError> {
    let class = key.first().and_then(|code| RetentionClass::from_i32((*code).into()));
    let class =
        class.ok_or_else(|| RowsError("a key of the table Retention has no class".to_owned()))?;
    let owner = key.get(17..).unwrap_or_default().to_vec();
    Ok(Touched::Retention(Ended {
        class,
        owner,
        ended_ms: number(key, 1)?,
        sequence: number(key, 9)?,
        present,
    }))
}

fn same_settings(a: &Queue, b: &Queue) -> bool {
    (a.weight, a.max_running) == (b.weight, b.max_running) && a.quota == b.quota
}

fn is_over(row: &TaskRow) -> bool {
    match row.get_task().status {
        TaskStatus::COMPLETED | TaskStatus::FAILED => true,
        TaskStatus::PENDING | TaskStatus::ASSIGNED | TaskStatus::RUNNING => false,
    }
}

fn is_driven(row: &JobRow) -> bool {
    let job = row.get_job();
    !job.phase.has_work_left()
        || job.get_spec().has_train()
        || job.get_spec().min_at_sites > 0
        || views::next_elements(row).is_some()
}

fn remove_member<K: Ord>(index: &mut BTreeMap<K, BTreeSet<u64>>, key: &K, member: u64) {
    if let Some(members) = index.get_mut(key) {
        members.remove(&member);
        if members.is_empty() {
            index.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;
    use raftgrid_proto::v1::{ArraySpec, JobPhase, TrainSpec};

    use super::*;

    #[test]
    fn a_step_passes_over_jobs_that_only_wait_for_their_tasks() {
        let mut view = View::default();
        let mut put = |sequence: u64, change: fn(&mut JobRow)| {
            let mut row = JobRow { sequence, open_tasks: 1, ..JobRow::default() };
            row.mut_job().phase = JobPhase::JOB_RUNNING;
            change(&mut row);
            let value = Some(row.write_to_bytes().expect("memory"));
            view.apply(&Change { table: Table::Job, key: sequence.to_be_bytes().to_vec(), value })
                .expect("a row");
            view.driven_jobs().map(|(sequence, _)| sequence).collect::<Vec<_>>()
        };
        assert_eq!(put(1, |_| ()), [0; 0]);
        assert_eq!(put(2, |row| row.mut_job().mut_spec().set_train(TrainSpec::default())), [2]);
        let array = |row: &mut JobRow| {
            row.mut_job().mut_spec().set_array(ArraySpec {
                count: 9,
                max_parallel: 3,
                ..ArraySpec::default()
            });
        };
        assert_eq!(put(3, array), [2, 3]);
        assert_eq!(put(1, |row| row.mut_job().phase = JobPhase::JOB_CANCELLED), [1, 2, 3]);
        let ended = |row: &mut JobRow| {
            row.open_tasks = 0;
            row.mut_job().phase = JobPhase::JOB_COMPLETED;
        };
        assert_eq!(put(2, ended), [1, 3]);
    }
}
