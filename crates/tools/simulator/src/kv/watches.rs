//! Serves watches with the replica's `WatchSet`, in the same loop as the `api` crate.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_replica::ports::{CallError, Callback, ReadView, Reads};
use raftgrid_replica::{Delivery, EventLimits, Pass, RecentEvents, Replica, Watch, WatchSet};
use raftgrid_state_machine::views;

use super::answer::KvAnswer;
use super::{Change, KeyRange};

/// They are small, so that reads leave changes out, and watches fall behind the shared ones.
pub const EVENT_LIMITS: EventLimits =
    EventLimits { read_events: 4, read_bytes: usize::MAX, kept_bytes: 3_000 };
/// How long a watch waits for a change before it reports its progress.
const IDLE: Duration = Duration::from_millis(700);
const ID: i64 = 0;

/// Answers with the next changes from revision `next` on. If there are none, it waits once.
pub fn serve(
    replica: &Arc<Replica>,
    recent: &Arc<RecentEvents>,
    keys: KeyRange,
    next: u64,
    connects: bool,
    done: Callback<KvAnswer>,
) {
    let watch = Watch {
        from: keys.from.to_vec(),
        to: keys.to.to_vec(),
        next,
        puts: true,
        deletions: true,
        data: (),
    };
    let view = replica.view();
    match views::kv_state(view.rows.as_ref()) {
        Ok(state) if connects && watch.begins_before_history(&state) => {
            return done(Ok(KvAnswer::Compacted(state.compacted)));
        }
        Ok(_) => {}
        Err(error) => return done(Err(error.into())),
    }
    let mut set = WatchSet { watches: [(ID, watch)].into() };
    match read(&mut set, &view, recent) {
        Ok(KvAnswer::Changes { changes, .. }) if changes.is_empty() => {}
        answer => return done(answer),
    }
    // The replica owns the callback, so the callback must not own it.
    let weak = Arc::downgrade(replica);
    let recent = Arc::clone(recent);
    let watched = set.watched();
    let resume = move |woken| {
        let Some(replica) = weak.upgrade() else { return };
        set.skip_unchanged(woken);
        done(read(&mut set, &replica.view(), &recent));
    };
    // A simulated client waits for its answer, so nothing cancels the wait.
    drop(replica.wait_for_change(view.position, Some(watched), IDLE, Box::new(resume)));
}

/// Runs passes until the watch gets something, or is up to date.
fn read(
    set: &mut WatchSet<()>,
    view: &ReadView,
    recent: &RecentEvents,
) -> Result<KvAnswer, CallError> {
    loop {
        let mut pass = Pass::new(set, view.rows.as_ref())?;
        let changes = match pass.advance(set, view.rows.as_ref(), recent)? {
            Some((_, Delivery::Compacted)) => return Ok(KvAnswer::Compacted(pass.state.compacted)),
            Some((_, Delivery::Events(events))) => {
                events.iter().map(|it| Change::from(it.change.clone())).collect()
            }
            None if pass.is_complete() => Vec::new(),
            None => continue,
        };
        return Ok(KvAnswer::Changes { changes, next: set.watches[&ID].next });
    }
}
