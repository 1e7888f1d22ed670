use std::cell::Cell;

use proptest::collection::vec;
use proptest::prelude::*;
use raftgrid_base::rows::Visit;

use super::*;

/// Keeps deleted rows as a database does, and counts those that scans pass.
#[derive(Default)]
struct Stored {
    rows: BTreeMap<(u8, Vec<u8>), Option<Vec<u8>>>,
    passed: Cell<usize>,
}

impl StoredRows for Stored {
    fn row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        Ok(self.rows.get(&(table, key.to_vec())).and_then(|row| row.as_deref().map(Cow::from)))
    }

    fn visit(
        &self,
        table: u8,
        (from, to): (&[u8], &[u8]),
        _: Direction,
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        let mut rows = self.rows.range((table, from.to_vec())..(table, to.to_vec()));
        rows.all(|((_, key), row)| {
            self.passed.set(self.passed.get() + usize::from(row.is_none()));
            row.as_ref().is_none_or(|value| visit(key, value))
        });
        Ok(())
    }
}

impl Stored {
    fn commit(&mut self, index: u64, change: impl FnOnce(&mut Overlay<'_>)) {
        let mut overlay = Overlay::new(self);
        change(&mut overlay);
        overlay.record_gaps(index);
        let changes = overlay.finish().unwrap();
        self.rows.extend(changes.into_iter().map(|it| ((it.table, it.key), it.value)));
    }
}

/// Some keys directly follow others, and there are enough for more gaps than are kept.
fn key() -> impl Strategy<Value = Vec<u8>> {
    (0..100_u8, 0..3_usize).prop_map(|(first, zeros)| [vec![first], vec![0; zeros]].concat())
}

proptest! {
    #[test]
    fn it_reads_like_a_map_with_the_same_changes(
        batches in vec(vec((key(), any::<bool>()), 0..30), 1..20),
        (from, to, limit) in (key(), key(), 0..40_usize),
    ) {
        let mut stored = Stored::default();
        let mut map = BTreeMap::new();
        for (index, batch) in (0..).zip(batches) {
            stored.commit(index, |overlay| {
                for (key, exists) in batch {
                    let value = exists.then(|| vec![index as u8]);
                    overlay.set(VALUES, &key, value.clone());
                    map.insert(key, value);
                }
                let all = map.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
                let some = all.clone().filter(|(key, _)| (&from..&to).contains(&key)).take(limit);
                assert_eq!(overlay.range(VALUES, &[], &[255], usize::MAX), Vec::from_iter(all));
                assert_eq!(overlay.range(VALUES, &from, &to, limit), Vec::from_iter(some));
                let value = overlay.get(VALUES, &from).map(Cow::into_owned);
                assert_eq!(value, map.get(&from).cloned().flatten());
            });
        }
    }
}

#[test]
fn queues_pass_few_deleted_keys_however_many_jobs_were_taken() {
    const JOBS: u64 = 2_000;
    let key = |queue: &str, job: u64| format!("{queue}/{job:08}").into_bytes();
    let mut stored = Stored::default();
    for job in 0..JOBS {
        stored.commit(job, |overlay| {
            for queue in ["a", "b", "c"] {
                overlay.set(VALUES, &key(queue, job), Some(Vec::new()));
                if job >= 10 {
                    let (first, _) = overlay.range(VALUES, queue.as_bytes(), b"z", 1).remove(0);
                    assert_eq!(first, key(queue, job - 10));
                    overlay.set(VALUES, &first, None);
                }
            }
        });
    }
    assert!(stored.passed.get() < JOBS as usize, "{} were passed", stored.passed.get());
}
