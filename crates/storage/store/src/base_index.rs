//! The index at which a cluster begins that continues another one.

use raftgrid_raft_driver::Index;

use crate::limits::{BASE_EPOCH_UNIX_S, BASE_GAP, BASE_INDEX_MAX, BASE_STEP_PER_SECOND};

/// Returns the index at which the log of a new cluster starts, if its state comes from index
/// `last`. The distance to `last` is large, because the lost replicas may have continued. It also
/// grows with the time, because two clusters made from the same state must not assign the same
/// positions. Returns `None` if no positions are left.
pub fn next_base_index(last: Index, unix_s: u64) -> Option<Index> {
    let later = unix_s.saturating_sub(BASE_EPOCH_UNIX_S).checked_mul(BASE_STEP_PER_SECOND)?;
    let index = last.checked_add(BASE_GAP)?.checked_add(later)?;
    (index <= BASE_INDEX_MAX).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_of_one_state_never_meet_and_positions_are_never_used_up_by_them() {
        let now = BASE_EPOCH_UNIX_S + 40_000_000;
        let first = next_base_index(1_000, now).unwrap();
        assert!(first > 1_000 + BASE_GAP);
        // Made an hour later from the same state: above everything that the first cluster can have
        // written by then.
        let second = next_base_index(1_000, now + 3_600).unwrap();
        assert_eq!(second - first, 3_600 * BASE_STEP_PER_SECOND);
        assert_eq!(
            next_base_index(1_000, 0),
            Some(1_000 + BASE_GAP),
            "a clock before 2026 still leaves the gap"
        );
        assert_eq!(next_base_index(BASE_INDEX_MAX, now), None);
    }
}
