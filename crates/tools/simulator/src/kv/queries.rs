//! Serves ranges and renewals in the same steps as the `api` crate.

use std::sync::Arc;

use raftgrid_proto::v1::Command;
use raftgrid_replica::ports::{
    CallError, Callback, Commands, Freshness, KvLeaseTime, Leader, ReadView, Reads,
};
use raftgrid_replica::{RecentEvents, Replica};
use raftgrid_state_machine::views::{self, KvBudget, KvRangeError};

use super::{KeyRange, all_keys, watches};
use crate::kv::answer::KvAnswer;

#[derive(Clone, Debug)]
pub enum KvQuery {
    /// A linearizable read of all keys at a revision. 0: the newest.
    Range {
        at: u64,
    },
    Renew {
        lease: i64,
    },
    /// The next changes that this replica has applied. `connects`: the watch is new on it.
    Watch {
        from: u64,
        keys: KeyRange,
        connects: bool,
    },
    /// Commands that share a log entry, as those of concurrent clients do.
    Packed(Vec<Command>),
}

pub fn serve(
    replica: &Arc<Replica>,
    recent: &Arc<RecentEvents>,
    query: KvQuery,
    done: Callback<KvAnswer>,
) {
    match query {
        KvQuery::Range { at } => {
            let answer = move |view: Result<ReadView, CallError>| {
                done(view.and_then(|view| range(&view, at)))
            };
            replica.read(Freshness::Linearizable, Box::new(answer));
        }
        KvQuery::Renew { lease } => renew(replica, lease, done),
        KvQuery::Watch { from, keys, connects } => {
            watches::serve(replica, recent, keys, from, connects, done)
        }
        KvQuery::Packed(commands) => {
            replica
                .propose(commands, Box::new(move |replies| done(replies.map(KvAnswer::Replies))));
        }
    }
}

fn range(view: &ReadView, at: u64) -> Result<KvAnswer, CallError> {
    let mut budget = KvBudget { rows: usize::MAX, bytes: usize::MAX };
    match views::kv_range(view.rows.as_ref(), &all_keys(at), &mut budget) {
        Ok(found) => {
            let keys = found.rows.into_iter().map(views::key_value).collect();
            Ok(KvAnswer::Range { revision: found.revision, keys })
        }
        Err(KvRangeError::Compacted(revision)) => Ok(KvAnswer::Compacted(revision)),
        Err(KvRangeError::Future(revision)) => Ok(KvAnswer::Future(revision)),
        Err(error) => Err(CallError::Internal(error.to_string())),
    }
}

/// Renews a lease, and then confirms that this replica led all the time.
fn renew(replica: &Arc<Replica>, lease: i64, done: Callback<KvAnswer>) {
    let before = leader_and_term(replica);
    // The replica owns the callbacks, so they must not own it. After a crash, there is no answer.
    let weak = Arc::downgrade(replica);
    let confirm = move |time: Result<Option<KvLeaseTime>, CallError>| {
        let left_ms = match time {
            Ok(time) => time.map(|time| time.left_ms),
            Err(error) => return done(Err(error)),
        };
        let Some(replica) = weak.upgrade() else { return };
        let answer = move |view: Result<ReadView, CallError>| {
            let Some(replica) = weak.upgrade() else { return };
            done(view.and_then(|_| match leader_and_term(&replica) {
                after if after == before && after.0 == replica.node() => {
                    Ok(KvAnswer::Renewed { left_ms })
                }
                (leader, _) => Err(CallError::NotLeader { leader }),
            }));
        };
        replica.read(Freshness::Linearizable, Box::new(answer));
    };
    replica.kv_lease(lease, true, Box::new(confirm));
}

fn leader_and_term(replica: &Replica) -> (u64, u64) {
    let status = replica.handle().status();
    (status.leader, status.term)
}
