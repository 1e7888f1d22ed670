//! Restores the redundancy of artifacts when the set of voters changes.
//!
//! Missing copies and fragments are created on the remaining replicas. If the erasure code does not
//! fit their number, the artifact is encoded again. A membership change does this before a replica
//! leaves, and the scrubber of the leader does it regularly.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_fragments::{FragmentReader, placement};
use raftgrid_proto::v1::{
    AddReceipts, ArtifactRow, ArtifactState, Command, Command_oneof_kind, Outcome, Receipt,
    RecodeArtifact,
};
use raftgrid_state_machine::limits::{GENERATION_MAX, PLACEMENT_MAX};
use raftgrid_state_machine::{has_files, precondition, views};
use slog::{Logger, info};

use crate::artifacts::copies::{LocalFragment, copy_receipt};
use crate::artifacts::decode::fragment_digest;
use crate::artifacts::encode::{EncodeOutcome, fragment_receipt};
use crate::artifacts::priority::Priority;
use crate::artifacts::store::{ArtifactFiles, Artifacts, coding_of, digest_of};
use crate::ports::CallError;

/// Number of artifacts that one scan returns. The next scan finds the others.
const SHORTAGES_MAX: usize = 1_024;
/// Passes in a row over the same artifacts. One pass can lose a race with another change.
const SAME_PASSES_MAX: usize = 8;
/// A generation number consists of the leader's term and this many bits for a counter. So two
/// leaders never write files with the same name.
const GENERATION_BITS_PER_TERM: u32 = 6;

/// What an artifact lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// Plain copies.
    Copies,
    /// These fragments have no holder among the remaining replicas, and enough replicas hold none.
    Fragments(Vec<u32>),
    /// The erasure code does not fit the remaining replicas. This one does, if all of them are
    /// live.
    Code(Coding),
}

pub(crate) struct Rereplication {
    pub artifacts: Arc<Artifacts>,
    pub logger: Logger,
}

impl Rereplication {
    /// Restores all committed artifacts on `staying`, the voters after the change. Blocks until
    /// none lacks anything. After an error, the next call continues where this one ended.
    pub(crate) fn run(&self, staying: &[u64]) -> Result<(), CallError> {
        let restored = restore_all(
            || self.find_shortages(staying),
            |artifact_id| self.restore(artifact_id, staying),
        )?;
        if restored > 0 {
            info!(self.logger, "redundancy restored"; "artifacts" => restored);
        }
        Ok(())
    }

    /// Returns the committed artifacts that lack something on `staying`.
    fn find_shortages(&self, staying: &[u64]) -> Result<Vec<u64>, CallError> {
        let (rows, _) = self.artifacts.views.view();
        let members = Vec::from_iter(views::members(rows.as_ref())?.iter().map(|it| it.node_id));
        let mut found = Vec::new();
        let mut failed = None;
        views::artifact_rows(rows.as_ref(), |row| {
            match shortage(&row, staying) {
                Ok(Some(_)) if !is_lost(&row, &members) => found.push(row.artifact_id),
                Ok(_) => {}
                Err(error) => failed = Some(error),
            }
            found.len() < SHORTAGES_MAX && failed.is_none()
        })?;
        failed.map_or(Ok(found), Err)
    }

    /// Gives an artifact what it lacks on `staying`. Returns false if it lacks nothing or was
    /// deleted.
    pub(crate) fn restore(&self, artifact_id: u64, staying: &[u64]) -> Result<bool, CallError> {
        let _guard = self.artifacts.rereplication_lock.lock();
        let row = match self.artifacts.committed(artifact_id) {
            Ok(row) => row,
            Err(CallError::NotFound(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        match shortage(&row, staying)? {
            None => Ok(false),
            Some(Shortage::Copies) => self.add_copies(&row, staying),
            Some(Shortage::Fragments(missing)) => self.add_fragments(&row, &missing, staying),
            Some(Shortage::Code(_)) => self.recode(&row, self.artifacts.open(&row)?, staying),
        }
    }

    fn add_copies(&self, row: &ArtifactRow, staying: &[u64]) -> Result<bool, CallError> {
        let id = row.artifact_id;
        let digest = digest_of(row)?;
        // Makes sure that this replica has a valid copy to send.
        drop(self.artifacts.open(row)?);
        let mut have = holders(row, staying);
        let mut receipts = Vec::new();
        let mut last_error = None;
        for node in placement::candidates(self.artifacts.node, staying, id) {
            if have.len() >= placement::copies_wanted(staying.len()) {
                break;
            }
            if have.contains(&node) {
                continue;
            }
            match self.artifacts.copy_to(node, ArtifactFiles::from_row(row), digest) {
                Ok(()) => {
                    have.push(node);
                    receipts.push(copy_receipt(node, digest));
                }
                Err(error) => last_error = Some(error),
            }
        }
        if have.len() < placement::copies_wanted(staying.len()) {
            let cause = last_error.map_or_else(String::new, |error| format!(": {error}"));
            return Err(CallError::Precondition(format!(
                "artifact {id} would have only {} of {} copies{cause}",
                have.len(),
                placement::copies_wanted(staying.len())
            )));
        }
        self.add_receipts(row, receipts)
    }

    /// Rebuilds each missing fragment and stores it on a replica that has none.
    fn add_fragments(
        &self,
        row: &ArtifactRow,
        missing: &[u32],
        staying: &[u64],
    ) -> Result<bool, CallError> {
        let id = row.artifact_id;
        let Some(coding) = coding_of(row)? else { return Ok(false) };
        let have = holders(row, staying);
        let mut free = placement::candidates(self.artifacts.node, staying, id);
        free.retain(|node| !have.contains(node));
        let mut receipts = Vec::new();
        for fragment in missing {
            let digest = fragment_digest(row, *fragment)?;
            let mut rebuilt = Some(self.artifacts.rebuild_fragment(row, coding, *fragment)?);
            let bytes = coding.fragment_bytes(row.total_bytes);
            let number = ArtifactFiles::from_row(row).number(*fragment);
            let mut last_error = None;
            let taken = free.iter().position(|node| {
                let Some(writer) = rebuilt.take() else { return false };
                let given = if *node == self.artifacts.node {
                    self.artifacts.files.keep(writer, id, number).map_err(CallError::from)
                } else {
                    let given = writer.reader().map_err(CallError::from).and_then(|reader| {
                        self.artifacts
                            .peers
                            .put_fragment(*node, id, number, &mut LocalFragment { reader, digest })
                            .map(drop)
                    });
                    rebuilt = Some(writer);
                    given
                };
                let good = given.is_ok();
                last_error = given.err();
                good
            });
            let Some(taken) = taken else {
                let cause = last_error.map_or_else(String::new, |error| format!(": {error}"));
                return Err(CallError::Precondition(format!(
                    "artifact {id} would lose its fragment {fragment}{cause}"
                )));
            };
            receipts.push(fragment_receipt(free.remove(taken), *fragment, digest, bytes));
        }
        self.add_receipts(row, receipts)
    }

    fn add_receipts(&self, row: &ArtifactRow, receipts: Vec<Receipt>) -> Result<bool, CallError> {
        let add = AddReceipts {
            artifact_id: row.artifact_id,
            receipts: receipts.into(),
            ..Default::default()
        };
        self.propose(row, Command_oneof_kind::add_receipts(add))
    }

    /// Receipts are valid only for the generation of files that `row` has.
    fn propose(&self, row: &ArtifactRow, kind: Command_oneof_kind) -> Result<bool, CallError> {
        let mut command = Command::new();
        command
            .preconditions
            .push(precondition::artifact_files(row.artifact_id, Some(row.generation)));
        command.kind = Some(kind);
        let reply = self.artifacts.proposals.propose_one(command)?;
        match reply.outcome {
            Outcome::OK | Outcome::EXISTING => Ok(true),
            // The artifact was deleted, or another replica has already recorded a change.
            Outcome::STALE | Outcome::PRECONDITION => Ok(false),
            _ => Err(CallError::Precondition(reply.message)),
        }
    }

    /// Encodes the artifact again, into files of a new generation. Readers use the old files until
    /// the change is committed. If a replica does not accept its fragment, the artifact is encoded
    /// over fewer replicas.
    pub(crate) fn recode(
        &self,
        row: &ArtifactRow,
        whole: FragmentReader,
        staying: &[u64],
    ) -> Result<bool, CallError> {
        let id = row.artifact_id;
        let term = self.artifacts.handle.status().term;
        let whole = Arc::new(whole);
        let mut generation = row.generation;
        let mut nodes = placement::candidates(self.artifacts.node, staying, id);
        let (coding, receipts) = loop {
            let failures = placement::failures_survived(staying.len());
            if nodes.len() <= failures {
                return Err(CallError::Precondition(format!(
                    "artifact {id} would have too few fragments: only replicas {nodes:?} accept any"
                )));
            }
            let is_plain = row.has_lineage() && !self.artifacts.settings.coded;
            let coding = if is_plain {
                Coding::copies(failures)
            } else {
                choose_coding(row, nodes.len(), failures)?
            };
            // Each attempt has its own generation. Garbage collection deletes the files of failed
            // attempts.
            generation = next_generation(generation, term).ok_or_else(|| {
                CallError::Internal(format!(
                    "artifact {id} cannot be encoded again: no generation number is left"
                ))
            })?;
            let files = ArtifactFiles { artifact_id: id, generation };
            match self.artifacts.encode(
                &whole,
                Layout::new(coding, row.total_bytes),
                files,
                &nodes,
                Priority::in_foreground(&self.artifacts),
            )? {
                EncodeOutcome::Complete(receipts) => break (coding, receipts),
                EncodeOutcome::Incomplete(refused) => nodes.retain(|node| !refused.contains(node)),
            }
        };
        let mut recode = RecodeArtifact::new();
        recode.set_artifact_id(id);
        recode.set_code_id(coding.code_id());
        recode.set_generation(generation);
        recode.set_receipts(receipts.into());
        if row.has_lineage() {
            recode.set_file_digest(whole.digest().to_vec());
        }
        let recorded = self.propose(row, Command_oneof_kind::recode_artifact(recode))?;
        if recorded && !row.has_lineage() {
            info!(
                self.logger,
                "artifact encoded again";
                "artifact" => id,
                "k" => coding.k(),
                "m" => coding.m()
            );
        }
        Ok(recorded)
    }
}

/// Restores the artifacts that `find` returns until there are none, and returns their number. Fails
/// if the passes make no progress.
fn restore_all(
    mut find: impl FnMut() -> Result<Vec<u64>, CallError>,
    mut restore: impl FnMut(u64) -> Result<bool, CallError>,
) -> Result<usize, CallError> {
    let mut restored = 0_usize;
    let mut same_passes = 0_usize;
    let mut previous: Vec<u64> = Vec::new();
    loop {
        let artifacts = find()?;
        let Some(&first) = artifacts.first() else { return Ok(restored) };
        same_passes = if artifacts == previous { same_passes + 1 } else { 0 };
        if same_passes == SAME_PASSES_MAX {
            return Err(CallError::Precondition(format!(
                "artifact {first} still lacks copies or fragments after {SAME_PASSES_MAX} \
                 attempts; check that the remaining replicas run and have disk space, and try \
                 again"
            )));
        }
        for artifact_id in &artifacts {
            // Returns false if the artifact was deleted since the scan.
            restored += usize::from(restore(*artifact_id)?);
        }
        previous = artifacts;
    }
}

/// Returns the erasure code for `live` replicas. If that is plain copies, their number survives at
/// least as many failures as the old code, if there are enough replicas.
fn choose_coding(row: &ArtifactRow, live: usize, failures: usize) -> Result<Coding, CallError> {
    let old = coding_of(row)?.map_or(failures, Coding::m);
    let new = Coding::choose(live.min(PLACEMENT_MAX), failures, row.total_bytes);
    Ok(match new.is_copies() {
        true => Coding::copies(failures.max(old).min(live.saturating_sub(1))),
        false => new,
    })
}

/// Returns what the artifact lacks if only `staying` are left. Returns `None` if it lacks nothing
/// or is not committed.
pub(crate) fn shortage(row: &ArtifactRow, staying: &[u64]) -> Result<Option<Shortage>, CallError> {
    if row.state != ArtifactState::ARTIFACT_COMMITTED || !has_files(row) {
        return Ok(None);
    }
    let failures = placement::failures_survived(staying.len());
    let have = holders(row, staying);
    let Some(coding) = coding_of(row)? else {
        return Ok(
            (have.len() < placement::copies_wanted(staying.len())).then_some(Shortage::Copies)
        );
    };
    let held = |receipt: &&Receipt| have.contains(&receipt.node_id);
    let present: BTreeSet<u32> =
        row.receipts.iter().filter(held).map(|receipt| receipt.fragment).collect();
    let missing: Vec<u32> =
        (0..coding.fragments() as u32).filter(|fragment| !present.contains(fragment)).collect();
    if coding.m() >= failures && missing.len() <= staying.len() - have.len() {
        return Ok((!missing.is_empty()).then_some(Shortage::Fragments(missing)));
    }
    choose_coding(row, staying.len(), failures).map(|new| Some(Shortage::Code(new)))
}

/// Returns a generation above `current` that no other term uses. Within a term, one replica at a
/// time encodes an artifact. Returns `None` if this term has no number left.
fn next_generation(current: u64, term: u64) -> Option<u64> {
    let first = term.checked_mul(1 << GENERATION_BITS_PER_TERM)?;
    let next = first.max(current + 1);
    // The numbers of the next term belong to the next leader.
    let own = next >> GENERATION_BITS_PER_TERM == term;
    (own && next <= GENERATION_MAX).then_some(next)
}

/// Returns whether too much of the artifact was on replicas that are no longer members, as after a
/// recovery. No change of the members can harm it further.
fn is_lost(row: &ArtifactRow, members: &[u64]) -> bool {
    let needed = coding_of(row).ok().flatten().map_or(1, Coding::k);
    !members.is_empty() && holders(row, members).len() < needed
}

fn holders(row: &ArtifactRow, among: &[u64]) -> Vec<u64> {
    let mut holders: Vec<u64> = row
        .receipts
        .iter()
        .map(|receipt| receipt.node_id)
        .filter(|node| among.contains(node))
        .collect();
    holders.sort_unstable();
    holders.dedup();
    holders
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_fragments::{file_number, fragment_of, generation_of};
    use raftgrid_state_machine::Code;

    fn row(code_id: u32, holders: &[(u64, u32)]) -> ArtifactRow {
        let mut row = ArtifactRow::new();
        row.set_state(ArtifactState::ARTIFACT_COMMITTED);
        row.set_total_bytes(5 << 20);
        row.set_code_id(code_id);
        row.receipts = holders
            .iter()
            .map(|(node, fragment)| fragment_receipt(*node, *fragment, [7; 32], 9))
            .collect();
        row
    }

    fn code(k: usize, m: usize) -> Coding {
        Coding::new(k, m).expect("it exists")
    }

    #[test]
    fn a_lost_fragment_goes_to_a_replica_without_one_or_the_coding_changes() {
        let two_one = row(0x0001_0201, &[(1, 0), (2, 1), (3, 2)]);
        let cases: [(&[u64], Option<Shortage>); 6] = [
            (&[1, 2, 3], None),
            (&[1, 2, 3, 4], None),
            (&[1, 3, 4], Some(Shortage::Fragments(vec![1]))),
            (&[1, 3], Some(Shortage::Code(Coding::copies(1)))),
            (&[2], Some(Shortage::Code(Coding::copies(0)))),
            (&[1, 2, 3, 4, 5], Some(Shortage::Code(code(3, 2)))),
        ];
        for (staying, expected) in cases {
            assert_eq!(shortage(&two_one, staying).expect("a known code"), expected, "{staying:?}");
        }
        let three_two = row(0x0001_0302, &[(1, 0), (2, 1), (3, 2), (4, 3), (5, 4)]);
        assert_eq!(
            shortage(&three_two, &[1, 2, 3]).expect("known"),
            Some(Shortage::Code(code(2, 1)))
        );
        assert_eq!(
            shortage(&three_two, &[1, 2, 3, 6, 7]).expect("known"),
            Some(Shortage::Fragments(vec![3, 4]))
        );
        let plain = row(0, &[(1, 0), (2, 0)]);
        assert_eq!(shortage(&plain, &[1, 2, 3]).expect("known"), None);
        assert_eq!(shortage(&plain, &[1, 3, 4]).expect("known"), Some(Shortage::Copies));
        assert_eq!(shortage(&plain, &[1, 3]).expect("known"), Some(Shortage::Copies));
        assert!(is_lost(&plain, &[3]) && is_lost(&two_one, &[3]) && !is_lost(&two_one, &[1, 3]));
    }

    #[test]
    fn two_leaders_never_write_the_same_generation() {
        assert_eq!(next_generation(0, 3), Some(3 << 6));
        assert_eq!(next_generation(3 << 6, 3), Some((3 << 6) + 1));
        assert_eq!(
            next_generation((3 << 6) + 63, 3),
            None,
            "the next number belongs to the next leader"
        );
        assert_eq!(next_generation((3 << 6) + 63, 4), Some(4 << 6));
        assert_eq!(next_generation(9 << 6, 3), None, "an old leader");
        assert_eq!(next_generation(0, u64::MAX), None);
        assert_eq!(next_generation(0, 1 << 50), None, "more bits than a file number has");
    }

    #[test]
    fn generations_of_high_terms_fit_into_file_numbers() {
        for term in [1 << 18, 1 << 32, (1 << 50) - 1] {
            let generation = next_generation(3 << 6, term).expect("a number is left");
            let number = file_number(generation, 255);
            assert_eq!((generation_of(number), fragment_of(number)), (generation, 255));
        }
    }

    #[test]
    fn the_state_machine_counts_the_same_fragments_and_bytes() {
        for (k, m) in [(2, 1), (3, 2), (4, 3), (16, 16), (5, 1)] {
            let coding = code(k, m);
            let known = Code::from_id(coding.code_id()).expect("the state machine knows it");
            assert_eq!((known.fragments(), known.failures()), (coding.fragments(), coding.m()));
            for total in [
                0,
                1,
                63,
                64,
                65,
                131_071,
                131_072,
                131_073,
                196_608,
                5 << 20,
                (5 << 20) + 1,
                12_345_678,
            ] {
                assert_eq!(
                    known.fragment_bytes(total),
                    coding.fragment_bytes(total),
                    "{k}+{m}, {total} bytes"
                );
            }
        }
    }

    #[test]
    fn passes_without_progress_end_with_an_error() {
        let mut same = (0..100).map(|_| vec![7_u64]);
        let stuck = restore_all(|| Ok(same.next().unwrap_or_default()), |_| Ok(false));
        assert!(matches!(stuck, Err(CallError::Precondition(why)) if why.contains("artifact 7")));
        let mut different = (0..100_u64).map(|id| vec![id]);
        assert_eq!(
            restore_all(|| Ok(different.next().unwrap_or_default()), |_| Ok(true)).ok(),
            Some(100)
        );
    }
}
