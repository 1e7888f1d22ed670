//! Chooses the replicas for the copies of an artifact. Pure functions.

/// Number of failures that a group with this many voters survives.
pub fn failures_survived(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

/// Number of copies of an artifact, so that `failures_survived` replicas can be lost.
pub fn copies(voters: usize) -> usize {
    failures_survived(voters) + 1
}

/// Number of plain copies on so many replicas. Of two, each has one, so that either can continue
/// alone after a recovery.
pub fn copies_wanted(replicas: usize) -> usize {
    copies(replicas).max(replicas.min(2))
}

/// Returns the replicas for the copies, best first: this replica, then the others, rotated by
/// `salt` to spread the load. There are more than `copies`, so that an unresponsive replica can be
/// skipped at once.
pub fn candidates(this: u64, voters: &[u64], salt: u64) -> Vec<u64> {
    let mut others: Vec<u64> = voters.iter().copied().filter(|node| *node != this).collect();
    others.sort_unstable();
    if !others.is_empty() {
        let turn = usize::try_from(salt % others.len() as u64).unwrap_or(0);
        others.rotate_left(turn);
    }
    if voters.contains(&this) {
        others.insert(0, this);
    }
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_survive_the_failures_that_the_group_survives() {
        for (voters, expected) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (7, 4)] {
            assert_eq!(copies(voters), expected, "{voters} voters");
        }
    }

    #[test]
    fn the_receiving_replica_keeps_a_copy_and_the_others_take_turns() {
        assert_eq!(candidates(2, &[1, 2, 3], 0), vec![2, 1, 3]);
        assert_eq!(candidates(2, &[1, 2, 3], 1), vec![2, 3, 1]);
        assert_eq!(candidates(9, &[1, 2, 3], 1), vec![2, 3, 1]);
    }
}
