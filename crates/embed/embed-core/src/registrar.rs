//! Writes the data directories of the founders into the state.
//!
//! Followers don't talk to each other. Without these rows, one of them would accept the first
//! directory with which another one calls: an empty one, or that of a cluster with the same name.

use std::pin::pin;

use futures::future::{Either, pending, select};
use raftgrid_raft_driver::{NodeId, Term};
use raftgrid_store::Disk;
use tokio::sync::watch;

use crate::leader::{Leader, Step};
use crate::limits::RETRY_BACKOFF;
use crate::members;
use crate::request::Answer;
use crate::sessions::Header;
use crate::state_machine::StateMachine;

/// Runs until the replica stops. It acts only while the replica leads.
pub(crate) async fn run<M: StateMachine, D: Disk>(
    local: &Leader<M, D>,
    mut leader: watch::Receiver<(NodeId, Term)>,
) {
    loop {
        let leads = leader.borrow_and_update().0 == local.id;
        let work = pin!(async {
            while leads && register_voters(local).await.is_err() {
                local.host.sleep(RETRY_BACKOFF.delay(u32::MAX)).await;
            }
            pending::<()>().await
        });
        if let Either::Right((Err(_), _)) = select(work, pin!(leader.changed())).await {
            return;
        }
    }
}

/// Fails while a voter has no row. The leader knows its directory as soon as it has answered.
async fn register_voters<M: StateMachine, D: Disk>(local: &Leader<M, D>) -> Step<()> {
    let mut voters = local.raft.status().conf.voters.clone();
    local.read_rows(|rows| voters.retain(|id| members::store(rows, *id).is_none()))?;
    let mut outcome = Ok(());
    for id in voters {
        let Some(store) = local.host.store_of(id) else {
            outcome = Err(Answer::retry(format!("replica {id} has not answered")));
            continue;
        };
        let payload = Header::REGISTRATION.with(&members::context(id, &store));
        if let (retry @ Answer::Retry(_), _) = local.append(&payload).await? {
            return Err(retry);
        }
    }
    outcome
}
