//! Checks keys, transactions, leases and watches.
//!
//! The checker copies each revision from the first replica that applies it, before a client can
//! learn of it. It doesn't trust the copy: each revision must be exactly the effect of one
//! acknowledged transaction, or of the end of one lease. All other answers must agree with the
//! copy.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_controllers::limits::KV_HISTORY_MS_DEFAULT;
use raftgrid_proto::etcd::KeyValue;
use raftgrid_state_machine::{Rows, RowsError, views};

use crate::check::violation::Violation;
use crate::kv::{Change, FIRST_REVISION, Key, KeyRange, Txn};

const MILLION: u64 = 1_000_000;
/// Replicas round their clocks down to milliseconds.
const ROUNDING_US: u64 = 1_000;
/// Age in cluster time from which the leader may compact a revision. The leader's estimate of
/// cluster time can be some seconds ahead of the log.
const COMPACTION_AGE_MS: u64 = KV_HISTORY_MS_DEFAULT - 60_000;

type State = BTreeMap<Key, KeyValue>;

#[derive(Default)]
struct Lease {
    /// It must last until then, unless its client revokes it.
    confirmed_until_us: u64,
    /// When the first replica applied its end.
    ended_us: Option<u64>,
    revoked: bool,
    /// Whether its client grants this id again.
    reused: bool,
}

pub struct KvChecks {
    /// How much faster than virtual time a replica's clock may run.
    drift_ppm: u64,
    /// Log position of the newest rows that were copied.
    position: u64,
    /// Cluster time of these rows.
    cluster_time_ms: u64,
    /// For each revision, the cluster time of the last rows without it.
    made_after_ms: BTreeMap<u64, u64>,
    /// The newest revision that was copied.
    revision: u64,
    /// The keys at each revision.
    states: BTreeMap<u64, State>,
    changes: Vec<Change>,
    /// Revisions with puts that no acknowledged transaction explains yet.
    unexplained: BTreeSet<u64>,
    leases: BTreeMap<i64, Lease>,
    floor: u64,
    /// The highest revision that a client asked to compact.
    compacted: u64,
    numbers: i64,
}

impl KvChecks {
    pub fn new(drift_ppm: u64) -> Self {
        Self {
            drift_ppm,
            position: 0,
            cluster_time_ms: 0,
            made_after_ms: BTreeMap::new(),
            revision: FIRST_REVISION,
            states: BTreeMap::from([(FIRST_REVISION, State::new())]),
            changes: Vec::new(),
            unexplained: BTreeSet::new(),
            leases: BTreeMap::new(),
            floor: FIRST_REVISION,
            compacted: 0,
            numbers: 0,
        }
    }

    /// Returns the newest revision that a transaction or a range has returned.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns a new positive number, for a value or a lease.
    pub fn unique_number(&mut self) -> i64 {
        self.numbers += 1;
        self.numbers
    }

    /// Records that a client begins to revoke the lease.
    pub fn allow_end(&mut self, lease: i64) {
        self.leases.entry(lease).or_default().revoked = true;
    }

    /// Records that a client begins to replace the lease by a longer one with the same id.
    pub fn allow_reuse(&mut self, lease: i64) {
        self.leases.entry(lease).or_default().reused = true;
    }

    /// Records that a client begins a compaction.
    pub fn allow_compaction(&mut self, revision: u64) {
        self.compacted = self.compacted.max(revision);
    }

    /// Returns a lease that hasn't ended.
    pub fn open_lease(&self) -> Option<i64> {
        self.leases.iter().find(|(_, lease)| lease.ended_us.is_none()).map(|(id, _)| *id)
    }

    /// Copies what is new in a replica's rows, and returns the violations in it.
    pub fn observe(
        &mut self,
        now_us: u64,
        position: u64,
        rows: &dyn Rows,
    ) -> Result<Vec<String>, RowsError> {
        if position <= self.position {
            return Ok(Vec::new());
        }
        self.position = position;
        let open = views::kv_leases(rows)?;
        for id in &open {
            let lease = self.leases.entry(*id).or_default();
            if lease.reused {
                lease.ended_us = None;
            }
        }
        let mut ended = Vec::new();
        for (id, lease) in &mut self.leases {
            if lease.ended_us.is_none() && !open.contains(id) {
                lease.ended_us = Some(now_us);
                ended.push(*id);
            }
        }
        let mut found: Vec<_> =
            ended.iter().filter_map(|id| self.check_may_end(*id, now_us).err()).collect();
        let (events, _) = views::kv_events(rows, self.revision + 1, usize::MAX, usize::MAX)?;
        let changes: Vec<Change> = events.into_iter().map(Change::from).collect();
        for revision in changes.chunk_by(|one, other| one.revision == other.revision) {
            found.extend(self.add_revision(revision, &ended).err());
        }
        self.cluster_time_ms = views::meta(rows)?.cluster_time_ms;
        let orphans = self.states[&self.revision]
            .values()
            .filter(|kv| kv.lease != 0 && !open.contains(&kv.lease));
        found.extend(orphans.map(|kv| Violation(format!("a key outlives its lease: {kv:?}"))));
        Ok(found.into_iter().map(|why| format!("keys: {why}")).collect())
    }

    /// Adds the changes of one revision. The leases `ended` have just ended.
    fn add_revision(&mut self, changes: &[Change], ended: &[i64]) -> Result<(), Violation> {
        let previous = self.revision;
        let revision = changes[0].revision;
        let before = &self.states[&previous];
        let mut after = before.clone();
        for change in changes {
            match &change.new {
                Some(new) => after.insert(change.key.clone(), new.clone()),
                None => after.remove(&change.key),
            };
        }
        let ends_lease =
            ended.iter().any(|id| before.values().filter(|kv| kv.lease != *id).eq(after.values()));
        self.revision = revision;
        self.made_after_ms.insert(revision, self.cluster_time_ms);
        self.states.insert(revision, after);
        self.changes.extend_from_slice(changes);
        if changes.iter().any(|change| change.new.is_some()) {
            self.unexplained.insert(revision);
        } else if !ends_lease {
            return Err(Violation(format!(
                "revision {revision} doesn't delete exactly the keys of an ended lease: {changes:?}"
            )));
        }
        require(revision == previous + 1, || format!("revision {revision} follows {previous}"))
    }

    fn state(&self, revision: u64) -> Result<&State, Violation> {
        self.states
            .get(&revision)
            .ok_or_else(|| Violation(format!("no replica has applied revision {revision}")))
    }

    fn changes_between(&self, from: u64, to: u64) -> &[Change] {
        let start =
            |revision: u64| self.changes.partition_point(|change| change.revision < revision);
        &self.changes[start(from)..start(to.max(from))]
    }

    /// Checks a transaction that made `revision`. `floor` is from before its first attempt.
    pub fn check_succeeded(
        &mut self,
        floor: u64,
        txn: &Txn,
        revision: u64,
    ) -> Result<(), Violation> {
        self.floor = self.floor.max(revision);
        require(self.unexplained.remove(&revision), || {
            format!("revision {revision} has no put, or two transactions")
        })?;
        require(revision > floor, || {
            format!("a write got revision {revision} after a client saw {floor}")
        })?;
        let before = self.state(revision - 1)?;
        require(holds(txn, before), || {
            format!("revision {revision} ignored a failed comparison with {before:?}")
        })?;
        let mut wanted = Vec::new();
        if let Some(key) = txn.delete.clone().filter(|key| before.contains_key(key)) {
            wanted.push(Change { revision, key, new: None });
        }
        for key in &txn.puts {
            let old = before.get(key);
            let new = KeyValue {
                key: key.clone(),
                value: txn.value.clone(),
                create_revision: old.map_or(revision as i64, |old| old.create_revision),
                mod_revision: revision as i64,
                version: old.map_or(1, |old| old.version + 1),
                lease: txn.lease,
                ..KeyValue::default()
            };
            wanted.push(Change { revision, key: key.clone(), new: Some(new) });
        }
        let made = self.changes_between(revision, revision + 1);
        require(made == wanted.as_slice(), || {
            format!("a transaction made {made:?} instead of {wanted:?}")
        })
    }

    /// Checks a transaction that reports a failed comparison at `revision`.
    pub fn check_failed(&self, txn: &Txn, revision: u64) -> Result<(), Violation> {
        require(!holds(txn, self.state(revision)?), || {
            format!("true comparisons failed at revision {revision}")
        })
    }

    /// Checks a linearizable read of all keys at the revision `at`. 0: at `newest`.
    pub fn check_range(
        &mut self,
        floor: u64,
        at: u64,
        newest: u64,
        keys: &[KeyValue],
    ) -> Result<(), Violation> {
        self.floor = self.floor.max(newest);
        require(newest >= floor, || {
            format!("a read saw revision {newest} after a client saw {floor}")
        })?;
        let at = if at == 0 { newest } else { at };
        let wanted = self.state(at)?;
        require(wanted.values().eq(keys), || {
            format!("a range at {at} returned {keys:?} instead of {wanted:?}")
        })
    }

    /// Checks that a watch got each change of its keys in `from..next` once and in order.
    pub fn check_watch(
        &self,
        keys: KeyRange,
        from: u64,
        next: u64,
        changes: &[Change],
    ) -> Result<(), Violation> {
        require(from <= next && next - 1 <= self.revision, || {
            format!("a watch jumped from {from} to {next}")
        })?;
        let mut wanted = self.changes_between(from, next).to_vec();
        wanted.retain(|change| keys.contains(&change.key));
        require(changes == wanted, || {
            format!("a watch of {from}..{next} got {changes:?} instead of {wanted:?}")
        })
    }

    /// Checks the answer that the revision `wanted` is gone, because the history begins at
    /// `oldest`.
    pub fn check_compacted(&self, wanted: u64, oldest: u64) -> Result<(), Violation> {
        // Runs are short, but a restarted leader can move cluster time forward by hours.
        let is_old = self
            .made_after_ms
            .get(&oldest)
            .is_some_and(|ms| ms + COMPACTION_AGE_MS <= self.cluster_time_ms);
        require(wanted < oldest && (oldest <= self.compacted || is_old), || {
            format!(
                "revision {wanted} counts as compacted at {oldest}; clients compacted up to {}",
                self.compacted
            )
        })
    }

    /// Records that a call, sent at `sent_us`, confirmed the lease for `left_ms` of the leader's
    /// monotonic clock. Jumps of wall clocks must not matter.
    pub fn check_confirmed(
        &mut self,
        id: i64,
        sent_us: u64,
        left_ms: u64,
    ) -> Result<(), Violation> {
        let left_us =
            (left_ms * 1_000).saturating_sub(ROUNDING_US) * MILLION / (MILLION + self.drift_ppm);
        let lease = self
            .leases
            .get_mut(&id)
            .ok_or_else(|| Violation(format!("lease {id} was confirmed, but never existed")))?;
        lease.confirmed_until_us = lease.confirmed_until_us.max(sent_us + left_us);
        // The answer may arrive after the end.
        let ended_us = lease.ended_us;
        ended_us.map_or(Ok(()), |ended_us| self.check_may_end(id, ended_us))
    }

    /// Checks that the lease was revoked, or that its confirmed time is over at `at_us`.
    pub fn check_may_end(&self, id: i64, at_us: u64) -> Result<(), Violation> {
        let until_us = self
            .leases
            .get(&id)
            .filter(|lease| !lease.revoked)
            .map_or(0, |lease| lease.confirmed_until_us);
        require(at_us >= until_us, || {
            format!("lease {id} ended at {at_us} µs, but was confirmed until {until_us} µs")
        })
    }

    /// Checks a reply that says that the lease no longer exists.
    pub fn check_ended(&self, id: i64) -> Result<(), Violation> {
        let ended = self.leases.get(&id).is_some_and(|lease| lease.ended_us.is_some());
        require(ended, || format!("lease {id} was reported as ended, but it hasn't ended"))
    }

    /// Checks that no transaction ran twice, or despite a refusal. All must have their answers.
    pub fn check_all_explained(&self) -> Result<(), Violation> {
        require(self.unexplained.is_empty(), || {
            format!("keys: no acknowledged transaction made the revisions {:?}", self.unexplained)
        })
    }
}

fn holds(txn: &Txn, state: &State) -> bool {
    txn.expected
        .iter()
        .all(|(key, revision)| state.get(key).map_or(0, |kv| kv.mod_revision) == *revision)
}

fn require(condition: bool, violation: impl FnOnce() -> String) -> Result<(), Violation> {
    if condition { Ok(()) } else { Err(Violation(violation())) }
}

#[cfg(test)]
mod tests {
    use raftgrid_state_machine::{KvWrite, MemRows, apply, command, encode_batch};

    use super::*;

    #[test]
    fn only_old_revisions_may_be_compacted_without_a_client() {
        let mut rows = MemRows::default();
        let mut checks = KvChecks::new(0);
        let hour = KV_HISTORY_MS_DEFAULT;
        for (revision, time_ms) in [(2, hour), (3, hour), (4, hour + hour / 2), (5, 2 * hour)] {
            assert!(checks.check_compacted(2, 3).is_err());
            let put = KvWrite::put(b"k".to_vec(), "");
            let payload = encode_batch(time_ms, vec![command(put.into_kind())]);
            let applied = apply(&rows, revision, &[payload]).expect("it applies");
            rows.write(&applied.changes);
            assert!(checks.observe(0, revision, &rows).expect("memory").is_empty());
        }
        assert_eq!(checks.check_compacted(2, 3), Ok(()));
        assert!(checks.check_compacted(3, 3).is_err());
        assert!(checks.check_compacted(2, 5).is_err());
    }
}
