//! Carries the messages of a gang: each member's reports as patches, and the plan with its order.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_checkpoints::core::member::Member;
use raftgrid_checkpoints::core::messages::{Order, Plan, Report};
use raftgrid_checkpoints::core::patches::{Inbox, Outbox, Patch};
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::v1::{Task, TaskStatus};
use serde::{Deserialize, Serialize};

use super::attempt::CheckpointAttempt;
use super::keys::Keys;
use crate::control_plane::ControlPlaneError;
use crate::limits::LISTING_BYTES_PER_MS;

const PLAN: &str = "plan";
const ORDER: &str = "order";
const FIRST_PLACE: &str = "first-place";

/// The message of the first member.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Envelope {
    /// The version of each rank's report that it has.
    acknowledged: BTreeMap<u32, u64>,
    /// Its order lacks the files. They have a key of their own, because they change less often.
    plan: Option<Plan>,
}

/// What the first member knows of another.
#[derive(Default)]
struct Sender {
    inbox: Inbox,
    /// Of its key, when it was last read.
    revision: u64,
}

pub(super) struct Mailbox {
    keys: Keys,
    rank: u32,
    members: u32,
    outbox: Outbox,
    /// The revision of the member's newest report in the outbox.
    pushed: u64,
    /// The version of the outbox that its key has.
    sent: u64,
    /// It sends no report before this time.
    next_ms: u64,
    senders: BTreeMap<u32, Sender>,
    /// The newest one that it has sent.
    envelope: Option<Envelope>,
    /// The serial of the newest order that it has sent.
    serial: Option<u64>,
}

impl Mailbox {
    pub(super) fn new(attempt: CheckpointAttempt<'_>) -> Self {
        let task = attempt.task;
        Self {
            keys: Keys {
                control_plane: attempt.control_plane(),
                lease: attempt.lease.clone(),
                job_id: task.job_id.clone(),
                prefix: attempt.key_prefix(),
            },
            rank: attempt.rank(),
            members: attempt.members(),
            outbox: Outbox::default(),
            pushed: 0,
            sent: 0,
            next_ms: 0,
            senders: BTreeMap::new(),
            envelope: None,
            serial: None,
        }
    }

    /// Sends what has changed in the member's report. It may leave that to a later call.
    pub(super) fn send_report(&mut self, member: &Member) -> Result<(), ControlPlaneError> {
        if boottime_ms() < self.next_ms {
            return Ok(());
        }
        if self.pushed != member.revision() && self.outbox.push(member.report()) {
            self.pushed = member.revision();
        }
        if self.sent != self.outbox.version() {
            let bytes = self.keys.put(&self.rank.to_string(), &self.outbox.message())?;
            self.next_ms = boottime_ms() + bytes as u64 / LISTING_BYTES_PER_MS;
            self.sent = self.outbox.version();
        }
        Ok(())
    }

    /// Acknowledges the reports that it has read, and sends the plan if there is one.
    pub(super) fn send_plan(&mut self, plan: Option<&Plan>) -> Result<(), ControlPlaneError> {
        if self.members == 1 {
            return Ok(());
        }
        let order = plan.and_then(|plan| plan.order.as_ref());
        if let Some(order) = order.filter(|order| Some(order.serial) != self.serial) {
            let of_others = order.wanted.range(1..).map(|(rank, it)| (*rank, it.clone()));
            self.keys.put(ORDER, &Order { serial: order.serial, wanted: of_others.collect() })?;
            self.serial = Some(order.serial);
        }
        let versions = self.senders.iter().map(|(rank, it)| (*rank, it.inbox.version()));
        let envelope = Envelope { acknowledged: versions.collect(), plan: plan.map(without_files) };
        if self.envelope.as_ref() != Some(&envelope) {
            // A failed call may have had its effect.
            self.envelope = None;
            self.keys.put(PLAN, &envelope)?;
            self.envelope = Some(envelope);
        }
        Ok(())
    }

    /// Replaces `known` if there is a newer plan.
    pub(super) fn read_plan(&mut self, known: &mut Option<Plan>) -> Result<(), ControlPlaneError> {
        let Some(Envelope { acknowledged, plan }) = self.keys.get(PLAN)? else { return Ok(()) };
        self.outbox.acknowledge(acknowledged.get(&self.rank).copied().unwrap_or_default());
        let Some(mut plan) = plan else { return Ok(()) };
        if let Some(serial) = plan.order.as_ref().map(|order| order.serial) {
            let is_current = |order: &Order| order.serial == serial;
            plan.order = known.as_mut().and_then(|it| it.order.take_if(|it| is_current(it)));
            if plan.order.is_none() {
                // If the key has a later order, its plan follows soon.
                let Some(order) = self.keys.get(ORDER)?.filter(is_current) else { return Ok(()) };
                plan.order = Some(order);
            }
        }
        *known = Some(plan);
        Ok(())
    }

    /// Says that rank 0 has its working folder.
    pub(super) fn send_first_place(&self) -> Result<(), ControlPlaneError> {
        if self.members == 1 { Ok(()) } else { self.keys.put(FIRST_PLACE, &()).map(drop) }
    }

    pub(super) fn first_place(&self) -> Result<Option<()>, ControlPlaneError> {
        self.keys.get(FIRST_PLACE)
    }

    /// Passes the reports that have changed to `receive`, in the order in which they were sent.
    pub(super) fn read_reports(
        &mut self,
        mut receive: impl FnMut(u32, &Report),
    ) -> Result<(), ControlPlaneError> {
        if self.members == 1 {
            return Ok(());
        }
        for (name, revision) in self.keys.list()? {
            let Some(rank) = name.parse().ok().filter(|rank| (1..self.members).contains(rank))
            else {
                continue;
            };
            let sender = self.senders.entry(rank).or_default();
            if sender.revision != revision {
                let message: Vec<Patch> = self.keys.get(&name)?.unwrap_or_default();
                sender.inbox.receive(&message).inspect(|report| receive(rank, report));
                sender.revision = revision;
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
            is_active && task.lease_epoch == self.keys.lease.epoch
        };
        let mut lost = BTreeSet::from_iter(0..self.members);
        for task in self.keys.control_plane.members(&self.keys.job_id)?.iter().filter(has_lease) {
            lost.remove(&task.get_gang_place().rank);
        }
        Ok(lost)
    }
}

fn without_files(plan: &Plan) -> Plan {
    let order = plan.order.as_ref().map(|it| Order { serial: it.serial, wanted: BTreeMap::new() });
    Plan { order, seen: plan.seen.clone(), remnants: plan.remnants.clone(), ..*plan }
}
