//! Changes the membership of the cluster.
//!
//! The addresses of a new replica are recorded before it joins. The artifacts of a leaving replica
//! are copied to others before it leaves, and its id is never used again. The driver decides
//! whether a change is safe. If a change breaks off, the caller can repeat it, and it continues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::bounded;
use parking_lot::Mutex;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::{Command, Command_oneof_kind, MemberLeaving, Outcome, PutMember};
use raftgrid_raft_driver::{ChangeError, MembershipChange, RaftHandle, Role};
use raftgrid_state_machine::views;
use slog::{Logger, info};

use crate::artifacts::rereplicate::Rereplication;
use crate::limits::{MEMBERSHIP_POLL_MS, PROPOSE_WAIT_MS, STANDBY_CATCH_UP_MS};
use crate::ports::{CallError, Callback, MemberChange, MemberVerb};

pub(crate) struct Membership {
    pub node: u64,
    pub handle: RaftHandle,
    /// Copies artifacts to the remaining replicas.
    pub rereplication: Rereplication,
    /// Changes run here, because they block.
    pub pool: Pool,
    /// Held while artifacts are copied from a leaving replica and until it has left. Otherwise two
    /// replicas could leave that count on each other's copies.
    pub removal_lock: Mutex<()>,
    /// The changes that run: what, and the replicas. A client repeats its call while it waits.
    pub running: Mutex<BTreeSet<(MemberVerb, u64, u64)>>,
    pub logger: Logger,
}

impl Membership {
    /// Makes the change in the background and returns the index at which it was applied.
    pub(crate) fn change(self: &Arc<Self>, change: MemberChange, done: Callback<u64>) {
        let Ok(slot) = self.pool.slot() else {
            return done(Err(CallError::Busy(
                "too many membership changes are waiting".to_owned(),
            )));
        };
        let key = (change.verb, change.node_id, change.replaces);
        if !self.running.lock().insert(key) {
            return done(Err(CallError::Unavailable(
                "this change is under way; try again".to_owned(),
            )));
        }
        let this = self.clone();
        slot.run(Box::new(move || {
            let outcome = this.run(&change);
            this.running.lock().remove(&key);
            done(outcome);
        }));
    }

    fn run(&self, change: &MemberChange) -> Result<u64, CallError> {
        let status = self.handle.status();
        if status.role != Role::Leader {
            return Err(CallError::NotLeader { leader: status.leader });
        }
        let node = change.node_id;
        match change.verb {
            MemberVerb::AddLearner => {
                self.record_addresses(change)?;
                self.propose(MembershipChange::AddLearner { node }, change)
            }
            MemberVerb::Fill => self.fill(node),
            MemberVerb::AddVoter => {
                self.record_addresses(change)?;
                self.propose(MembershipChange::Promote { node }, change)
            }
            MemberVerb::Demote => self.propose(MembershipChange::Demote { node }, change),
            MemberVerb::Remove => self.remove(node, change),
            MemberVerb::Replace => self.replace(node, change),
        }
    }

    /// Beyond three replicas, artifacts survive a loss already, so the scrubber may take its time.
    fn fill(&self, node: u64) -> Result<u64, CallError> {
        if !self.handle.status().conf.contains(node) {
            return Err(CallError::Precondition(format!("replica {node} is not a member")));
        }
        self.wait_for_standby(node)?;
        let keepers = self.rereplication.artifacts.keepers()?;
        if keepers.len() <= 3 {
            self.rereplication.run(&keepers)?;
        }
        Ok(self.handle.status().applied)
    }

    /// All replicas must know the address of a new member before it joins.
    fn record_addresses(&self, change: &MemberChange) -> Result<(), CallError> {
        let mut put = PutMember::new();
        put.set_node_id(change.node_id);
        put.set_raft_address(change.raft_address.clone());
        put.set_client_address(change.client_address.clone());
        put.set_leaving(MemberLeaving::LEAVING_NO);
        self.put_member(put)
    }

    fn put_member(&self, put: PutMember) -> Result<(), CallError> {
        let mut command = Command::new();
        command.kind = Some(Command_oneof_kind::put_member(put));
        let reply = self.rereplication.artifacts.proposals.propose_one(command)?;
        match reply.outcome {
            Outcome::OK | Outcome::EXISTING => Ok(()),
            _ => Err(CallError::Precondition(reply.message)),
        }
    }

    fn remove(&self, node: u64, change: &MemberChange) -> Result<u64, CallError> {
        if !self.handle.status().conf.contains(node) {
            return self.retire_id(node);
        }
        self.check_not_self(node)?;
        // The operator accepts losses, and must not wait for hours to remove a lost replica.
        let _guard = (!change.force).then(|| self.removal_lock.lock());
        if !self.handle.status().conf.contains(node) {
            return self.retire_id(node);
        }
        self.rereplicate_from(node, change, 0)?;
        let changed = self.propose(MembershipChange::Remove { node }, change);
        self.finish_removal(node, changed)
    }

    /// Adds `new` as a standby, waits until it has caught up, and replaces the old voter with it in
    /// one step.
    fn replace(&self, new: u64, change: &MemberChange) -> Result<u64, CallError> {
        let old = change.replaces;
        if !self.handle.status().conf.contains(old) {
            return self.retire_id(old);
        }
        self.check_not_self(old)?;
        if !self.handle.status().conf.contains(new) {
            self.record_addresses(change)?;
            self.propose(MembershipChange::AddStandby { node: new }, change)?;
        }
        self.wait_for_standby(new)?;
        let _guard = (!change.force).then(|| self.removal_lock.lock());
        if !self.handle.status().conf.contains(old) {
            return self.retire_id(old);
        }
        self.rereplicate_from(old, change, new)?;
        // The copies can take hours.
        self.wait_for_standby(new)?;
        // If the leader changed, the new leader may have made the standby a voter already. Then
        // only the old one must leave.
        let votes = self.handle.status().conf.voters.contains(&new);
        let step = if votes {
            MembershipChange::Remove { node: old }
        } else {
            MembershipChange::Replace { old, new }
        };
        let changed = self.propose(step, change);
        self.finish_removal(old, changed)
    }

    fn check_not_self(&self, node: u64) -> Result<(), CallError> {
        if node == self.node {
            return Err(CallError::Precondition(format!(
                "replica {node} is the leader; transfer leadership first (gridctl cluster \
                 move-leader)"
            )));
        }
        Ok(())
    }

    /// Waits until the new replica has caught up with the leader.
    fn wait_for_standby(&self, new: u64) -> Result<(), CallError> {
        for _ in 0..STANDBY_CATCH_UP_MS / MEMBERSHIP_POLL_MS {
            let status = self.handle.status();
            if status.role != Role::Leader {
                return Err(CallError::NotLeader { leader: status.leader });
            }
            if status.conf.voters.contains(&new) || status.caught_up.contains(&new) {
                return Ok(());
            }
            // There is no event for this, and the check is cheap.
            let _ = crossbeam::channel::never::<()>()
                .recv_timeout(Duration::from_millis(MEMBERSHIP_POLL_MS));
        }
        Err(CallError::Unavailable(format!("replica {new} has not caught up yet")))
    }

    /// Marks `node` as leaving and copies its artifacts to the remaining voters and to `new` (0:
    /// none).
    fn rereplicate_from(
        &self,
        node: u64,
        change: &MemberChange,
        new: u64,
    ) -> Result<(), CallError> {
        self.set_leaving(node, MemberLeaving::LEAVING_YES)?;
        if change.force {
            return Ok(());
        }
        let find_staying = || {
            let mut staying: Vec<u64> = self
                .handle
                .status()
                .conf
                .voters
                .iter()
                .copied()
                .filter(|voter| *voter != node)
                .collect();
            if new != 0 && !staying.contains(&new) {
                staying.push(new);
            }
            staying
        };
        let mut staying = find_staying();
        let copied = loop {
            let copied = self.rereplication.run(&staying);
            let now = find_staying();
            if copied.is_err() || now == staying {
                break copied;
            }
            // The voters changed during the copies.
            staying = now;
        };
        if copied.is_err() {
            // If this is lost, the next attempt sets the mark again anyway.
            let _ = self.set_leaving(node, MemberLeaving::LEAVING_NO);
        }
        copied.map_err(|error| match error {
            CallError::NotLeader { .. } | CallError::Unknown => error,
            // Not `Unavailable`: the client would retry automatically, but an operator must act.
            why => CallError::Precondition(format!(
                "failed to copy the artifacts of replica {node}: {why}; start more replicas, or \
                 lose data with --force-losing-data"
            )),
        })
    }

    fn set_leaving(&self, node: u64, leaving: MemberLeaving) -> Result<(), CallError> {
        let put = PutMember { node_id: node, leaving, ..Default::default() };
        self.put_member(put)
    }

    fn finish_removal(&self, node: u64, changed: Result<u64, CallError>) -> Result<u64, CallError> {
        match changed {
            Ok(index) => {
                self.wait_until_removed(node)?;
                self.retire_id(node)?;
                info!(self.logger, "replica removed"; "node" => node, "index" => index);
                Ok(index)
            }
            Err(error) => {
                if self.handle.status().conf.contains(node) && !matches!(error, CallError::Unknown)
                {
                    let _ = self.set_leaving(node, MemberLeaving::LEAVING_NO);
                }
                Err(error)
            }
        }
    }

    /// Waits until the replica no longer counts in any configuration. During a replacement, two
    /// configurations are in force for a while, and the old replica is still needed in one of them.
    /// The operator may stop it when this call returns.
    fn wait_until_removed(&self, node: u64) -> Result<(), CallError> {
        for _ in 0..PROPOSE_WAIT_MS / MEMBERSHIP_POLL_MS {
            if !self.handle.status().conf.contains(node) {
                return Ok(());
            }
            let _ = crossbeam::channel::never::<()>()
                .recv_timeout(Duration::from_millis(MEMBERSHIP_POLL_MS));
        }
        Err(CallError::Unavailable(format!(
            "replica {node} is leaving, but still needed; try again"
        )))
    }

    /// Marks the id of a removed replica, so that it is never used again.
    fn retire_id(&self, node: u64) -> Result<u64, CallError> {
        let (rows, _) = self.rereplication.artifacts.views.view();
        let members = views::members_with_removed(rows.as_ref())?;
        let Some(row) = members.into_iter().find(|row| row.node_id == node) else {
            return Err(CallError::Precondition(format!("replica {node} is not a member")));
        };
        if !row.removed {
            let put = PutMember { node_id: node, removed: true, ..Default::default() };
            self.put_member(put)?;
        }
        Ok(self.handle.status().applied)
    }

    fn propose(&self, step: MembershipChange, change: &MemberChange) -> Result<u64, CallError> {
        let (sender, outcome) = bounded(1);
        let context = change.request_id.clone().into_bytes();
        self.handle.change_membership(
            step,
            context.into(),
            Box::new(move |it| {
                let _ = sender.send(it);
            }),
        );
        match outcome.recv_timeout(Duration::from_millis(PROPOSE_WAIT_MS)) {
            Ok(changed) => changed.map_err(change_failed),
            Err(_) => Err(CallError::Unknown),
        }
    }
}

fn change_failed(error: ChangeError) -> CallError {
    match error {
        ChangeError::NotLeader { leader } => CallError::NotLeader { leader },
        ChangeError::Busy => CallError::Busy(error.to_string()),
        ChangeError::Refused { reason } => CallError::Precondition(reason.to_string()),
        ChangeError::NotCaughtUp { node } => {
            CallError::NotCaughtUp(format!("replica {node} has not caught up yet"))
        }
        ChangeError::Superseded | ChangeError::Stopped => CallError::Unavailable(error.to_string()),
        ChangeError::Unknown => CallError::Unknown,
    }
}

#[cfg(test)]
mod tests;
