//! Tells a user who is refused for lack of space what takes the most.

use raftgrid_proto::v1::{AccessRole, Consistency, FailureReason};
use raftgrid_rpc::status::full;
use raftgrid_state_machine::views;

use crate::calls::read;
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::shared::Core;

const NAMED_MAX: usize = 3;
/// Other limits have the same reason, such as the number of tasks.
const WORDS_OF_SPACE: [&str; 3] = ["disk", "space", "bytes"];

/// Returns the answer, with the largest jobs and artifacts that the caller sees if it is such a
/// refusal.
pub(crate) async fn with_largest<T>(
    core: &Core,
    context: &Context,
    answer: Answer<T>,
) -> Answer<T> {
    let failure = match answer {
        Err(failure) if failure.reason() == FailureReason::REASON_FULL => failure,
        other => return other,
    };
    let Failure::Status(status) = &failure else { return Err(failure) };
    let cause = status.message();
    // Workers and tasks retry for a long time, and the search reads the rows of all artifacts.
    let is_user = !matches!(context.identity.role, AccessRole::ROLE_WORKER | AccessRole::ROLE_TASK);
    if !is_user || context.forwarded || !WORDS_OF_SPACE.iter().any(|word| cause.contains(word)) {
        return Err(failure);
    }
    let names = Box::pin(largest(core, context)).await.unwrap_or_default();
    if names.is_empty() {
        return Err(failure);
    }
    Err(full(format!("{cause}; the largest are {}", names.join(", "))).into())
}

async fn largest(core: &Core, context: &Context) -> Answer<Vec<String>> {
    let rows = read(core, Consistency::LOCAL).await?.rows;
    let group = context.group().map(str::to_owned);
    let found = core.data_pool.run(move || views::largest(&*rows, group.as_deref(), NAMED_MAX));
    let with_size =
        |(name, bytes): (String, u64)| format!("{name} ({} MB)", bytes.div_ceil(1_000_000));
    Ok(found.await??.into_iter().map(with_size).collect())
}
