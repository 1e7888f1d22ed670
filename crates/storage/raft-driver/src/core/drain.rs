//! Drains raft-rs after the inputs of a turn.
//!
//! Durability depends on the order of the steps here; docs/internals/raft-driver.md explains it.
//! Only
//! `ready`, `advance_append_async` and `on_persist_ready` are used, never `advance` or a
//! `LightReady`. So a new commit index arrives with the next `Ready`.

use raft::Ready;
use raft::eraftpb::{ConfChangeV2, MessageType};

use super::applier::{AppliedChange, ApplyReport};
use super::convert::{conf_from, entry_from, hard_state_from, snapshot_from, sorted};
use super::{ApplyTask, Core, Effects, Fatal, Unpersisted, conf};
use crate::traits::{DurableWatermark, LogReader, LogStore};
use crate::types::LogBatch;
use raftgrid_base::mutant;

impl<L: LogStore> Core<L> {
    /// Processes all inputs since the last call and returns the effects. After an error, the
    /// process must end.
    pub fn drain(&mut self) -> Result<Effects, Fatal> {
        self.flush_proposals();
        self.start_reads();
        while self.node.has_ready() {
            self.handle_ready()?;
        }
        // Leadership may have moved. Fail the proposals and reads that this replica can no longer
        // serve.
        self.flush_proposals();
        self.settle_reads();
        self.settle_transfer();
        self.order_wanted_snapshot();
        self.announce();
        while self.node.has_ready() {
            self.handle_ready()?;
        }
        Ok(std::mem::take(&mut self.effects))
    }

    fn handle_ready(&mut self) -> Result<(), Fatal> {
        let mut ready = self.node.ready();
        let mut immediate = ready.take_messages();
        let mut after = ready.take_persisted_messages();
        if !self.disk_hangs() {
            // The response to a heartbeat confirms the term and no entry. If it waited for the
            // fsync of entries, a leader would lose its quorum whenever the disks are busy.
            immediate.extend(
                after.extract_if(.., |sent| {
                    sent.get_msg_type() == MessageType::MsgHeartbeatResponse
                }),
            );
        }
        if self.node.raft.term > self.durable_term && !mutant::on("immediate_before_durable_term") {
            // A single voter becomes leader before its vote is durable. Its messages must wait for
            // the vote, because after a crash it could send different ones in the same term.
            immediate.append(&mut after);
            after = std::mem::take(&mut immediate);
        }
        if mutant::on("ack_before_fsync") {
            immediate.append(&mut after);
        }
        self.note_sent_commit(&immediate);
        self.note_sent_commit(&after);
        self.send(&immediate);
        self.confirm_reads(ready.take_read_states());
        let committed = ready.take_committed_entries();
        if !committed.is_empty() {
            self.effects.apply.push(ApplyTask::Entries(committed.iter().map(entry_from).collect()));
        }
        let number = ready.number();
        let must_sync = ready.must_sync();
        let batch = self.batch(&mut ready);
        let snapshot = batch.snapshot.clone();
        if !batch.is_empty() {
            self.log_bytes.add(&batch.entries);
            self.log.write(batch)?;
        }
        let term = self.node.raft.term;
        self.node.advance_append_async(ready);
        if must_sync {
            let tick = self.ticks;
            let element = Unpersisted {
                sync_number: number,
                persist_number: number,
                tick,
                term,
                after,
                snapshot,
            };
            self.unpersisted.push_back(element);
            self.effects.sync = Some(self.watermark(number));
        } else if let Some(last) = self.unpersisted.back_mut() {
            // A new commit index needs no fsync of its own: after a restart, the replica learns it
            // again.
            last.persist_number = number;
            last.after.append(&mut after);
        } else {
            assert!(
                term <= self.durable_term,
                "a term that is not durable has an fsync in progress"
            );
            self.node.on_persist_ready(number);
            self.send(&after);
        }
        self.after_raft();
        Ok(())
    }

    /// Returns whether an fsync has taken longer than a busy disk needs.
    fn disk_hangs(&self) -> bool {
        self.unpersisted
            .front()
            .is_some_and(|oldest| self.ticks - oldest.tick > self.config.fsync_ticks_max)
    }

    /// Converts a `Ready` into one atomic write.
    fn batch(&self, ready: &mut Ready) -> LogBatch {
        let mut batch =
            LogBatch { hard_state: ready.hs().map(hard_state_from), ..LogBatch::default() };
        if !ready.snapshot().is_empty() {
            batch.snapshot = Some(snapshot_from(ready.snapshot()));
            batch.hard_state = Some(hard_state_from(&self.node.raft.hard_state()));
        }
        if mutant::on("hard_state_skipped") {
            batch.hard_state = None;
        }
        if mutant::on("vote_not_kept")
            && let Some(state) = &mut batch.hard_state
        {
            state.vote = 0;
        }
        batch.entries = ready.take_entries().iter().map(entry_from).collect();
        if let (Some(first), None) = (batch.entries.first(), &batch.snapshot) {
            let last = self.reader.last_index();
            assert!(
                first.index > self.reader.first_index() - 1 && first.index <= last + 1,
                "the log is contiguous"
            );
            assert!(first.index > self.applied, "an applied entry is never replaced");
            batch.truncate_after = (first.index <= last).then(|| first.index - 1);
        }
        batch
    }

    fn watermark(&self, number: u64) -> DurableWatermark {
        let raft = &self.node.raft;
        DurableWatermark {
            ready_number: number,
            last_index: raft.raft_log.last_index(),
            last_term: raft.raft_log.last_term(),
            term: raft.term,
            vote: raft.vote,
        }
    }

    /// Reports that everything up to `Ready` `number` is durable. Stale numbers are ignored.
    pub fn synced(&mut self, number: u64) {
        if number <= self.synced {
            return;
        }
        self.synced = number;
        let all = mutant::on("synced_covers_later_writes");
        while self.unpersisted.front().is_some_and(|element| element.sync_number <= number || all) {
            let Some(element) = self.unpersisted.pop_front() else { break };
            self.durable_term = self.durable_term.max(element.term);
            self.send(&element.after);
            self.node.on_persist_ready(element.persist_number);
            if let Some(snapshot) = element.snapshot {
                self.effects.apply.push(ApplyTask::Restore(snapshot));
            }
        }
        self.after_raft();
    }

    /// Takes a report of the apply side. Stale reports are ignored.
    pub fn applied(&mut self, applied: ApplyReport) {
        self.flushed = self.flushed.max(applied.flushed);
        if applied.restored && self.installing.is_some_and(|index| index <= applied.index) {
            slog::info!(self.logger, "installed a snapshot"; "index" => applied.index);
            self.installing = None;
        }
        for change in &applied.changes {
            self.applied_change(change);
        }
        self.applied = self.applied.max(applied.index);
        let log = &self.node.raft.raft_log;
        let known = log.committed.min(log.persisted);
        // During an install, raft-rs does not need reports about older entries. It panics if its
        // applied index moves back.
        let usable = self.installing.is_none() || applied.restored;
        if usable && applied.index > log.applied && applied.index <= known {
            self.node.advance_apply_to(applied.index);
        }
        if applied.changes.iter().any(|c| c.conf.is_joint()) && self.leads() {
            // `advance_apply_to` appends the entry that leaves the joint configuration, but does
            // not send it.
            self.node.ping();
        }
        self.after_raft();
        self.check_order();
    }

    fn applied_change(&mut self, change: &AppliedChange) {
        if change.index <= self.snapshot_floor && !mutant::on("old_change_over_snapshot") {
            // The configuration of a newer snapshot includes this change.
            return;
        }
        let decoded = conf::decode(change.kind, &change.data);
        let decoded: ConfChangeV2 = match decoded {
            Ok(Some(decoded)) => decoded,
            Ok(None) | Err(_) => unreachable!("the apply side decoded this change"),
        };
        let own = self.config.node;
        let loses_itself = self.leads() && !change.conf.contains(own);
        if loses_itself {
            // Otherwise raft-rs 0.7 stays leader without a progress of its own, and panics when the
            // next entry is persisted.
            self.step_down(&change.conf);
        }
        let made = self.node.apply_conf_change(&decoded);
        let made = made.expect("raft and the apply side start from the same configuration");
        assert_eq!(
            conf_from(&made),
            change.conf,
            "raft and the apply side compute the same configuration"
        );
        self.note_demotions(&change.conf);
        self.conf = change.conf.clone();
        self.last_heard.retain(|node, _| change.conf.contains(*node));
        slog::info!(
            self.logger,
            "membership changed";
            "index" => change.index,
            "conf" => ?self.conf
        );
        self.after_raft();
        self.transfer_if_not_voter();
    }

    /// Takes over the configuration of a snapshot. It is in effect as soon as raft-rs has accepted
    /// the snapshot.
    pub(super) fn note_restored_conf(&mut self) {
        let conf = sorted(&conf_from(&self.node.raft.prs().conf().to_conf_state()));
        if conf != self.conf {
            self.no_auto_promote.clear();
            self.last_heard.retain(|node, _| conf.contains(*node));
            self.conf = conf;
        }
    }

    /// Asserts that truncated ≤ applied ≤ commit ≤ last, except during an install.
    fn check_order(&self) {
        if self.installing.is_some() {
            return;
        }
        let log = &self.node.raft.raft_log;
        let truncated = self.reader.first_index() - 1;
        assert!(
            truncated <= self.applied
                && self.applied <= log.committed
                && log.committed <= log.last_index(),
            "truncated {truncated}, applied {}, commit {}, last {}",
            self.applied,
            log.committed,
            log.last_index()
        );
    }
}
