//! Finds the members of gangs whose machines are lost, long before their leases end.
//!
//! The members form a ring, and each probes its two neighbors. A gang on one machine is probed by
//! its standby. A machine is lost if such a witness finds it silent, and the leader does too. An
//! outage of the replicas can't cause that verdict.
//!
//! A wrong verdict costs a restart, because epochs fence the old attempt. But its processes may run
//! until their worker notices that. So only gangs with a checkpoint folder of their own on each
//! machine take part. All other tasks wait for the end of their leases.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::FailureDetector;
use raftgrid_proto::limits::{NEIGHBORS_MAX, SILENCE_MS_MIN};
use raftgrid_proto::v1::{Neighbor, TaskRow};

use super::standbys::Standbys;
use super::{is_stopping, open_members};
use crate::config::Config;
use crate::limits::{GANG_HEARTBEAT_MS_MIN, GANG_HEARTBEATS};
use crate::step_context::StepContext;
use crate::types::{Heartbeat, HeartbeatAnswer, Millis};
use crate::view::View;

/// What the leader knows of a node with neighbors.
#[derive(Debug)]
struct Watched {
    detector: FailureDetector,
    probe_port: u16,
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    nodes: BTreeMap<String, Watched>,
    /// By witness: the neighbors that were silent at its last heartbeat, and the time of that.
    verdicts: BTreeMap<String, (Vec<String>, Millis)>,
    /// The time of this leader's first step.
    elected_at: Option<Millis>,
}

/// A member whose machine is lost.
pub(crate) struct Loss {
    pub(crate) task: u64,
    pub(crate) node_id: String,
    pub(crate) reason: String,
}

impl Losses {
    pub(super) fn hear(&mut self, context: &StepContext<'_>, heartbeat: &Heartbeat) {
        let node_id = &heartbeat.node_id;
        self.verdicts.remove(node_id);
        if !heartbeat.silent_nodes.is_empty() {
            self.verdicts.insert(node_id.clone(), (heartbeat.silent_nodes.clone(), context.now));
        }
        if watched_members(context.view, node_id).next().is_none() {
            self.nodes.remove(node_id);
            return;
        }
        let config = context.config;
        let watched = self.nodes.entry(node_id.clone()).or_insert_with(|| Watched {
            detector: FailureDetector::new(interval_ms(config), silence_ms_min(config)),
            probe_port: 0,
        });
        watched.detector.hear(context.now, 0);
        watched.probe_port = heartbeat.probe_port;
    }

    pub(super) fn instruct(
        &self,
        context: &StepContext<'_>,
        standbys: &Standbys,
        node_id: &str,
        answer: &mut HeartbeatAnswer,
    ) {
        let view = context.view;
        let mut neighbors = BTreeSet::from_iter(probed_by(view, standbys, node_id).map(node_of));
        // A worker opens its port only if it has a neighbor.
        let alone = watched_members(view, node_id).filter(|it| is_on_one_machine(view, it));
        neighbors.extend(alone.map(|it| it.standby_node_id.as_str()).filter(|it| !it.is_empty()));
        if !neighbors.is_empty() {
            let interval_ms = u32::try_from(interval_ms(context.config)).unwrap_or(u32::MAX);
            answer.next_heartbeat_ms = answer.next_heartbeat_ms.min(interval_ms);
        }
        let describe = |other: &str| {
            Some(Neighbor {
                node_id: other.to_owned(),
                host: view.nodes.get(other)?.get_node().host().to_owned(),
                probe_port: self.nodes.get(other).map_or(0, |it| it.probe_port.into()),
                ..Neighbor::default()
            })
        };
        answer.neighbors = neighbors.into_iter().filter_map(describe).take(NEIGHBORS_MAX).collect();
    }

    /// Also returns when the leader itself will find the next accused node silent.
    pub(super) fn find(
        &mut self,
        context: &StepContext<'_>,
        standbys: &Standbys,
    ) -> (Vec<Loss>, Option<Millis>) {
        let view = context.view;
        let valid_ms = silence_ms_min(context.config);
        self.verdicts.retain(|_, (_, at)| context.now < *at + valid_ms);
        // A new leader has never heard a lost node. The witness has waited in its place.
        let first_at = *self.elected_at.get_or_insert(context.now) + interval_ms(context.config);
        let mut losses = Vec::new();
        let mut wake = None;
        for (witness, (silent, _)) in &self.verdicts {
            let neighbors = probed_by(view, standbys, witness);
            for member in neighbors.filter(|it| silent.iter().any(|node| node == node_of(it))) {
                let node_id = node_of(member);
                let silent_at = self.nodes.get(node_id).and_then(|it| it.detector.silent_at());
                let silent_at = silent_at.unwrap_or(first_at);
                if context.now < silent_at {
                    wake = wake.into_iter().chain([silent_at]).min();
                } else if is_restart_useful(view, member) {
                    let reason =
                        format!("node {node_id} answers neither the leader nor node {witness}");
                    losses.extend(losses_with(view, member, &reason));
                }
            }
        }
        (losses, wake)
    }

    pub(super) fn forget(&mut self, node_id: &str) {
        self.nodes.remove(node_id);
    }
}

/// Returns a loss for this member, and for each other member on the same machine.
fn losses_with(view: &View, member: &TaskRow, reason: &str) -> Vec<Loss> {
    let node_id = node_of(member);
    let all = open_members(view, member.job_sequence).into_iter();
    all.filter(|it| node_of(it) == node_id)
        .map(|it| Loss { task: it.sequence, node_id: node_id.into(), reason: reason.into() })
        .collect()
}

/// Without another place for the member, the gang may as well wait for its machine to return.
fn is_restart_useful(view: &View, member: &TaskRow) -> bool {
    let may_shrink = member.get_task().get_gang_place().world_size > member.get_gang().min_members;
    may_shrink || is_stopping(member) || view.spare_nodes(member).next().is_some()
}

fn interval_ms(config: &Config) -> Millis {
    (config.heartbeat_ms / GANG_HEARTBEATS).max(GANG_HEARTBEAT_MS_MIN).min(config.heartbeat_ms)
}

fn silence_ms_min(config: &Config) -> Millis {
    config.heartbeat_ms.max(SILENCE_MS_MIN)
}

fn node_of(member: &TaskRow) -> &str {
    member.get_task().get_assigned_node_id()
}

/// Returns the node's tasks that take part.
fn watched_members<'a>(
    view: &'a View,
    node_id: &str,
) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
    let rows = view.leases_of_node(node_id).into_iter().filter_map(|task| view.tasks.get(&task));
    rows.filter(|row| is_watched(row))
}

pub(super) fn is_watched(member: &TaskRow) -> bool {
    let task = member.get_task();
    let folder = task.get_spec().checkpoints.as_ref();
    let has_witness = task.get_gang_place().world_size > 1 || !member.standby_node_id.is_empty();
    has_witness && folder.is_some_and(|it| !it.path.starts_with('/'))
}

/// Returns the members that this node probes. A standby probes only a gang on one machine.
fn probed_by<'a>(
    view: &'a View,
    standbys: &Standbys,
    node_id: &str,
) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
    let of_standby = standbys.member_for(view, node_id);
    let alone = of_standby.filter(|it| is_watched(it) && is_on_one_machine(view, it));
    watched_members(view, node_id).flat_map(|it| neighbors_of(view, it)).chain(alone)
}

fn is_on_one_machine(view: &View, member: &TaskRow) -> bool {
    neighbors_of(view, member).next().is_none()
}

/// Returns the next members on other nodes, in both directions of the ring.
fn neighbors_of<'a>(
    view: &'a View,
    member: &TaskRow,
) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
    let mut ring = open_members(view, member.job_sequence);
    let own = ring.iter().position(|it| it.sequence == member.sequence).unwrap_or_default();
    ring.rotate_left(own);
    ring.retain(|it| node_of(it) != node_of(member));
    [ring.first().copied(), ring.last().copied()].into_iter().flatten()
}
