//! Records which gradients this replica refused for lack of space. `gridctl job describe` shows the
//! reason. A worker sends such a gradient again until it fits.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::limits::SPACE_REFUSAL_KEPT_MS;
use crate::ports::CallError;

/// By task: the time of the last refusal, and its reason.
#[derive(Default)]
pub(crate) struct SpaceRefusals(Mutex<BTreeMap<String, (u64, String)>>);

impl SpaceRefusals {
    /// Records how the call with a gradient has ended.
    pub(crate) fn note(&self, task_id: &str, now_ms: u64, error: Option<&CallError>) {
        let mut refusals = self.0.lock();
        refusals.retain(|other, (at_ms, _)| {
            other != task_id && now_ms < *at_ms + SPACE_REFUSAL_KEPT_MS
        });
        if let Some(CallError::Full(reason)) = error {
            refusals.insert(task_id.to_owned(), (now_ms, reason.clone()));
        }
    }

    pub(crate) fn reason(&self, task_id: &str) -> Option<String> {
        self.0.lock().get(task_id).map(|(_, reason)| reason.clone())
    }
}
