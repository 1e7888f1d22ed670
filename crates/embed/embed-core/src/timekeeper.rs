//! Advances cluster time when a timer is due and no command does it.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, pending, select};
use raftgrid_raft_driver::{NodeId, Term};
use raftgrid_store::Disk;
use tokio::sync::watch;

use crate::leader::Leader;
use crate::limits::{RETRY_BACKOFF, TICK_MS_MAX};
use crate::state_machine::StateMachine;
use crate::timers::Timers;

/// Runs until the replica stops. It acts only while the replica leads.
pub(crate) async fn run<M: StateMachine, D: Disk>(
    local: &Leader<M, D>,
    mut leader: watch::Receiver<(NodeId, Term)>,
    mut next_timer_ms: watch::Receiver<u64>,
) {
    loop {
        let leads = leader.borrow_and_update().0 == local.id;
        let has_timers = *next_timer_ms.borrow_and_update() != u64::MAX;
        let work = pin!(async {
            if leads && has_timers { tick_when_due(local).await } else { pending().await }
        });
        let leader_changed = pin!(leader.changed());
        let timer_changed = pin!(next_timer_ms.changed());
        if let Either::Right((changed, _)) =
            select(work, select(leader_changed, timer_changed)).await
            && changed.factor_first().0.is_err()
        {
            return;
        }
    }
}

/// It also ticks from time to time before that, because a restart loses the time since the last
/// entry.
async fn tick_when_due<M: StateMachine, D: Disk>(local: &Leader<M, D>) {
    let ticked = async {
        let now_ms = local.stamp().await?.time_ms;
        let Timers { now_ms: applied_ms, next_ms } = local.timers()?;
        let due_ms = next_ms.min(applied_ms + TICK_MS_MAX);
        if due_ms > now_ms {
            local.host.sleep(Duration::from_millis(due_ms - now_ms)).await;
            return Ok(());
        }
        local.append(&[]).await.map(drop)
    };
    if ticked.await.is_err() {
        local.host.sleep(RETRY_BACKOFF.delay(u32::MAX)).await;
    }
}
