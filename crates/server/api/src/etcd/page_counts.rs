//! The counts of the newest pages. Each page tells how many keys are left, and counting them again
//! for each one would take quadratic time.

use std::collections::VecDeque;

use parking_lot::Mutex;
use raftgrid_proto::etcd::RangeRequest;
use raftgrid_proto::limits::KV_KEY_BYTES_MAX;
use raftgrid_state_machine::Rows;
use raftgrid_state_machine::views::{self, KvBudget, KvCount, KvRange, KvRangeError};

use crate::limits;

#[derive(Default)]
pub(super) struct PageCounts(Mutex<VecDeque<KvCount>>);

impl PageCounts {
    pub(super) fn read(
        &self,
        rows: &dyn Rows,
        request: &RangeRequest,
        mut budget: KvBudget,
    ) -> Result<KvRange, KvRangeError> {
        let found = match self.nearest(request) {
            Some(known) => views::kv_page(rows, request, &known, &mut budget)?,
            None => views::kv_range(rows, request, &mut budget)?,
        };
        if found.more && request.key.len().max(request.range_end.len()) <= KV_KEY_BYTES_MAX {
            let revision =
                if request.revision > 0 { request.revision as u64 } else { found.revision };
            let key = request.key.clone();
            let range_end = request.range_end.clone();
            let mut counts = self.0.lock();
            counts.truncate(limits::PAGE_COUNTS_MAX - 1);
            counts.push_front(KvCount { revision, key, range_end, count: found.count });
        }
        Ok(found)
    }

    fn nearest(&self, request: &RangeRequest) -> Option<KvCount> {
        if request.revision <= 0 {
            return None;
        }
        self.0
            .lock()
            .iter()
            .filter(|known| known.covers(request))
            .min_by_key(|known| known.count)
            .cloned()
    }
}
