//! Deletes the old history of keys. Proposes KvCompact and KvSweep.
//!
//! All times are in the rows, so the history is deleted even if no leader lasts long.

use raftgrid_proto::v1::{Command_oneof_kind, KvCompact, KvSweep};

use crate::limits::{KV_HISTORY_BYTES_MAX, KV_HISTORY_CHANGES_MAX, KV_SWEEP_DELAY_MS};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::Millis;

/// Returns the next command, and the cluster time at which it is due.
fn next(context: &StepContext<'_>) -> Option<(Command_oneof_kind, u64)> {
    let keys = &context.view.kv;
    let compact =
        |revision| Command_oneof_kind::kv_compact(KvCompact { revision, ..KvCompact::default() });
    let changes = keys.revision.saturating_sub(keys.compacted);
    if keys.swept < keys.compacted {
        // Until then, watches that are nearly up to date can read on.
        Some((
            Command_oneof_kind::kv_sweep(KvSweep::new()),
            keys.compacted_at_ms + KV_SWEEP_DELAY_MS,
        ))
    } else if changes > KV_HISTORY_CHANGES_MAX
        || (changes > 0 && keys.old_bytes > KV_HISTORY_BYTES_MAX)
    {
        // A busy store would collect too much within the time.
        Some((compact(keys.compacted + changes.div_ceil(2)), 0))
    } else {
        let due_ms = keys.marked_at_ms.saturating_add(context.config.kv_history_ms);
        (keys.marked > keys.compacted).then(|| (compact(keys.marked), due_ms))
    }
}

pub(crate) fn step(context: &StepContext<'_>, outbox: &mut Outbox) {
    let Some((command, due_ms)) = next(context) else { return };
    if due_ms <= context.clock.at(context.now) && outbox.is_free(&Subject::KvHistory) {
        outbox.put(Subject::KvHistory, command);
    }
}

pub(crate) fn next_wake(context: &StepContext<'_>) -> Option<Millis> {
    // What is due already waits for the answer to a proposal, which wakes the leader.
    Some(context.clock.local(context.now, next(context)?.1)).filter(|at| *at > context.now)
}

#[cfg(test)]
mod tests {
    use protobuf::Message;
    use raftgrid_proto::v1::KvStateRow;
    use raftgrid_state_machine::{Change, Table};

    use super::*;
    use crate::clock::ClusterClock;
    use crate::config::Config;
    use crate::types::Action;
    use crate::view::View;

    /// Runs the first step of a leader and returns what it proposes.
    fn step(now: Millis, kv: KvStateRow) -> Option<Command_oneof_kind> {
        let config = Config::local();
        let clock = ClusterClock::default();
        let mut view = View::default();
        let value = Some(kv.write_to_bytes().expect("it encodes"));
        view.apply(&Change { table: Table::KvState, key: Vec::new(), value }).expect("it decodes");
        let context = StepContext { now, config: &config, view: &view, clock: &clock };
        let mut outbox = Outbox::new(now);
        let mut actions = Vec::new();
        super::step(&context, &mut outbox);
        outbox.flush(now, &view, &mut actions);
        match actions.pop() {
            Some(Action::Propose { commands, .. }) => commands[0].kind.clone(),
            _ => None,
        }
    }

    fn compacts(to: u64) -> Option<Command_oneof_kind> {
        Some(Command_oneof_kind::kv_compact(KvCompact { revision: to, ..KvCompact::default() }))
    }

    #[test]
    fn the_history_is_compacted_by_age_and_size_and_deleted_later() {
        let hour = Config::local().kv_history_ms;
        let kv = KvStateRow { revision: 90, marked: 50, marked_at_ms: 7, ..KvStateRow::default() };
        assert_eq!(step(hour + 6, kv.clone()), None);
        assert_eq!(step(hour + 7, kv.clone()), compacts(50));
        let kv = KvStateRow {
            compacted: 50,
            compacted_at_ms: hour,
            marked: 90,
            marked_at_ms: hour,
            ..kv
        };
        assert_eq!(step(hour + 8, kv.clone()), None, "watches may still read it");
        let later = hour + KV_SWEEP_DELAY_MS;
        assert_eq!(step(later, kv.clone()), Some(Command_oneof_kind::kv_sweep(KvSweep::new())));
        let kv = KvStateRow { swept: 50, ..kv };
        assert_eq!(step(later, kv.clone()), None);
        assert_eq!(
            step(later, KvStateRow { old_bytes: KV_HISTORY_BYTES_MAX + 1, ..kv }),
            compacts(70)
        );
    }
}
