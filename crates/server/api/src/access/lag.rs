//! Keeps a replica that lags from refusing a new token or a new object.

use raftgrid_proto::v1::Consistency;
use raftgrid_state_machine::Rows;

use super::refusal::Refusal;
use crate::calls::read;
use crate::shared::Core;

/// Runs `check` on this replica's rows. If their lag could cause its refusal, runs it again on rows
/// that a quorum has confirmed.
pub(super) async fn on_fresh_rows<T>(
    core: &Core,
    check: impl Fn(&dyn Rows) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let rows = read(core, Consistency::LOCAL).await?.rows;
    match check(&*rows) {
        Err(refusal) if refusal.may_be_lag() => {}
        outcome => return outcome,
    }
    check(&*read(core, Consistency::LINEARIZABLE).await?.rows)
}
