//! Computes the configuration after a membership change, with the `Changer` of raft-rs.
//!
//! The apply side needs the new configuration before raft-rs has applied the change. The core later
//! asserts that raft-rs computes the same one.

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2};
use raft::{Changer, ProgressTracker};

use super::convert::{conf_from, sorted};
use crate::error::InvalidMembership;
use crate::types::{ConfState, Entry, EntryKind};

pub(crate) fn single(node: u64, kind: ConfChangeType) -> ConfChangeSingle {
    let mut single = ConfChangeSingle { node_id: node, ..Default::default() };
    single.set_change_type(kind);
    single
}

fn impossible(error: impl std::error::Error) -> InvalidMembership {
    InvalidMembership::Impossible(error.to_string())
}

/// Decodes the change in an entry, or returns `None` for a normal entry. A `ConfChangeV2` entry
/// without data leaves the joint configuration.
pub(super) fn decode(
    kind: EntryKind,
    data: &[u8],
) -> Result<Option<ConfChangeV2>, InvalidMembership> {
    match kind {
        EntryKind::Normal => Ok(None),
        EntryKind::ConfChange => {
            let v1 = ConfChange::parse_from_bytes(data).map_err(impossible)?;
            let mut v2 = ConfChangeV2::default();
            v2.mut_changes().push(single(v1.node_id, v1.get_change_type()));
            Ok(Some(v2))
        }
        EntryKind::ConfChangeV2 => {
            Ok(Some(ConfChangeV2::parse_from_bytes(data).map_err(impossible)?))
        }
    }
}

/// Returns `conf` after the change in `entry`. An impossible change fails in the same way on every
/// replica.
pub(super) fn after_entry(conf: &ConfState, entry: &Entry) -> Result<ConfState, InvalidMembership> {
    match decode(entry.kind, &entry.data)? {
        Some(change) => next(conf, &change),
        None => Ok(conf.clone()),
    }
}

/// Returns `conf` after `change`.
pub(super) fn next(
    conf: &ConfState,
    change: &ConfChangeV2,
) -> Result<ConfState, InvalidMembership> {
    let mut tracker = tracker(conf).map_err(impossible)?;
    let changer = &mut Changer::new(&tracker);
    let (configuration, changes) = if change.leave_joint() {
        changer.leave_joint()
    } else if let Some(auto_leave) = change.enter_joint() {
        changer.enter_joint(auto_leave, change.get_changes())
    } else {
        changer.simple(change.get_changes())
    }
    .map_err(impossible)?;
    tracker.apply_conf(configuration, changes, 1);
    Ok(conf_from(&tracker.conf().to_conf_state()))
}

/// Checks that raft-rs can start from `conf` or restore it. raft-rs panics if it cannot.
pub(super) fn check(conf: &ConfState) -> Result<(), InvalidMembership> {
    if conf.voters.is_empty() {
        return Err(InvalidMembership::NoVoter);
    }
    let restored = tracker(conf).map_err(impossible)?;
    if conf_from(&restored.conf().to_conf_state()) != sorted(conf) {
        return Err(InvalidMembership::Duplicate);
    }
    Ok(())
}

/// Returns a tracker with the configuration `conf`. If `conf` is joint, the tracker starts with the
/// outgoing voters and then enters the joint configuration.
fn tracker(conf: &ConfState) -> raft::Result<ProgressTracker> {
    let mut tracker = ProgressTracker::new(1);
    let add = |nodes: &[u64], kind| nodes.iter().map(|n| single(*n, kind)).collect::<Vec<_>>();
    let mut incoming = add(&conf.voters_outgoing, ConfChangeType::RemoveNode);
    incoming.extend(add(&conf.voters, ConfChangeType::AddNode));
    incoming.extend(add(&conf.learners, ConfChangeType::AddLearnerNode));
    incoming.extend(add(&conf.learners_next, ConfChangeType::AddLearnerNode));
    let singly = if conf.is_joint() {
        add(&conf.voters_outgoing, ConfChangeType::AddNode)
    } else {
        incoming.clone()
    };
    for change in singly {
        let (configuration, changes) = Changer::new(&tracker).simple(&[change])?;
        tracker.apply_conf(configuration, changes, 1);
    }
    if conf.is_joint() {
        let (configuration, changes) =
            Changer::new(&tracker).enter_joint(conf.auto_leave, &incoming)?;
        tracker.apply_conf(configuration, changes, 1);
    }
    Ok(tracker)
}
