//! Which rows a watch depends on. A change of another row doesn't wake it.

use protobuf::Message;
use raftgrid_proto::v1::KvStateRow;

use crate::keys;
use crate::rows::{Change, Table};

/// Rows to watch: tables, each with a prefix of the keys.
pub type Watched = Vec<(Table, Vec<u8>)>;

/// The rows of a task. `sequence` is `None` if the task doesn't exist yet.
pub fn task(task_id: &str, sequence: Option<u64>) -> Watched {
    match sequence {
        Some(sequence) => vec![(Table::Task, keys::number(sequence))],
        None => vec![(Table::TaskById, task_id.as_bytes().to_vec())],
    }
}

/// The rows of a job and its rounds. `sequence` is `None` if the job doesn't exist yet.
pub fn job(job_id: &str, sequence: Option<u64>) -> Watched {
    match sequence {
        Some(sequence) => {
            vec![(Table::Job, keys::number(sequence)), (Table::Round, keys::number(sequence))]
        }
        None => vec![(Table::JobById, job_id.as_bytes().to_vec())],
    }
}

/// The row of a replicated key.
pub fn kv(key: &str) -> Watched {
    vec![(Table::Kv, key.as_bytes().to_vec())]
}

/// Returns whether one of the changes is of a watched row.
pub fn touches(watched: &Watched, changes: &[Change]) -> bool {
    let hit = |change: &Change| {
        watched.iter().any(|(table, start)| *table == change.table && change.key.starts_with(start))
    };
    changes.iter().any(hit)
}

/// Returns whether an entry changed keys, and nothing else that a controller follows.
pub fn changes_only_keys(changes: &[Change]) -> bool {
    use Table::*;
    let of_keys = |change: &Change| {
        matches!(change.table, Kv | KvOld | KvEvent | KvByJob | KvByLease | KvState | Meta)
    };
    changes.iter().all(of_keys) && changes.iter().any(|change| change.table == Kv)
}

/// Returns the revision of the keys after the changes of an entry, or `None` if the entry doesn't
/// concern keys.
pub fn kv_revision(changes: &[Change]) -> Option<u64> {
    let row = changes.iter().rfind(|change| change.table == Table::KvState)?.value.as_ref()?;
    KvStateRow::parse_from_bytes(row).ok().map(|state| state.revision)
}

/// Rows that contain all keys from `from` up to `to` (empty: the end), and perhaps others.
pub fn kv_changes(from: &[u8], to: &[u8]) -> Watched {
    // Only prefixes can be watched. The keys `p` to `q` have the prefix that `p` and the last key
    // before `q` share.
    let same = from.iter().zip(to).take_while(|(one, other)| one == other).count();
    let next = from.get(same).is_some_and(|byte| to.len() == same + 1 && to[same] - 1 == *byte);
    vec![(Table::Kv, from[..same + usize::from(next)].to_vec())]
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{SubmitJob, SubmitTask};

    use super::*;
    use crate::CLUSTER_VERSION;
    use crate::rows::MemRows;
    use crate::{KvWrite, apply, command, encode_batch, views};

    fn applied(
        rows: &mut MemRows,
        index: u64,
        kind: raftgrid_proto::v1::Command_oneof_kind,
    ) -> Vec<Change> {
        let payload = encode_batch(1, vec![command(kind)]);
        let applied = apply(rows, index, &[payload]).expect("it applies");
        rows.write(&applied.changes);
        applied.feed
    }

    #[test]
    fn a_range_of_keys_is_watched_by_its_common_prefix() {
        let cases: [(&[u8], &[u8], &[u8]); 8] = [
            (b"k", b"k\0", b"k"),
            (b"jobs/", b"jobs0", b"jobs/"),
            (b"jobs/a", b"jobs/c", b"jobs/"),
            (b"jobs/a", b"jobs/b", b"jobs/a"),
            (b"jobs/a", b"jobs/b1", b"jobs/"),
            (b"jobs/ab", b"jobs/b", b"jobs/a"),
            (b"a", b"", b""),
            (b"", b"", b""),
        ];
        for (from, to, prefix) in cases {
            assert_eq!(kv_changes(from, to), [(Table::Kv, prefix.to_vec())], "{from:?} to {to:?}");
        }
    }

    #[test]
    fn a_change_of_a_task_job_or_key_touches_its_watch() {
        use raftgrid_proto::v1::Command_oneof_kind as Kind;
        let mut rows = MemRows::default();
        let version = raftgrid_proto::v1::SetClusterVersion {
            version: CLUSTER_VERSION,
            ..Default::default()
        };
        applied(&mut rows, 1, Kind::set_cluster_version(version));
        let submit = SubmitTask {
            task_id: "t".into(),
            task_type: "command".into(),
            ..SubmitTask::default()
        };
        let made = applied(&mut rows, 2, Kind::submit_task(submit));
        assert!(touches(&task("t", None), &made) && !touches(&task("u", None), &made));
        let sequence = views::task_row(&rows, "t").expect("memory").map(|row| row.sequence);
        assert!(touches(&task("t", sequence), &made) && !touches(&task("u", Some(77)), &made));
        let mut job_spec = raftgrid_proto::v1::JobSpec { name: "j".into(), ..Default::default() };
        job_spec.field_type = "command".into();
        job_spec.task_data = b"{}".to_vec();
        let made = applied(
            &mut rows,
            3,
            Kind::submit_job(SubmitJob { spec: Some(job_spec).into(), ..Default::default() }),
        );
        let sequence = views::job_row(&rows, "j").expect("memory").map(|row| row.sequence);
        assert!(sequence.is_some(), "{made:?}");
        assert!(touches(&job("j", None), &made) && touches(&job("j", sequence), &made));
        let made = applied(&mut rows, 4, KvWrite::put("k/1", "").into_kind());
        assert!(touches(&kv("k/1"), &made) && !touches(&kv("k/2"), &made));
    }
}
