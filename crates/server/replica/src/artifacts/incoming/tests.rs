//! Peers that send invalid fragments: a thousand generated cases of each kind. Each is refused with
//! a reason, and no file changes.

use std::collections::BTreeMap;

use raftgrid_fragments::coding::{CODE_PLAIN_COPIES, Coding};
use raftgrid_fragments::file_number;
use raftgrid_fragments::footer::table_digest;
use raftgrid_fragments::limits::BLOCK_BYTES;
use sha2::{Digest, Sha256};

use super::*;
use crate::test_fixture::{
    StoredArtifact, TestFixture, file_of, fragments, holders, random_bytes, random_coding,
};
use raftgrid_base::SplitMix64;

const CASES: u64 = 1_000;
/// Cases of one kind that use the same artifact.
const CASES_AN_ARTIFACT: u64 = 50;

/// A fragment as a peer sends it.
struct Forged {
    announced: AnnouncedFragment,
    bytes: Vec<u8>,
}

impl Forged {
    /// The fragment that `node` should have.
    fn good(stored: &StoredArtifact, coding: Coding, node: u64) -> Self {
        let number = file_of(&stored.row, node).unwrap();
        Self::with_bytes(
            stored,
            number,
            fragments(&stored.bytes, coding).swap_remove(fragment_of(number) as usize),
        )
    }

    /// A fragment with the digest of `bytes`.
    fn with_bytes(stored: &StoredArtifact, number: u64, bytes: Vec<u8>) -> Self {
        let blocks: Vec<u32> = bytes.chunks(BLOCK_BYTES).map(crc32c::crc32c).collect();
        let digest = Some(match stored.row.code_id {
            CODE_PLAIN_COPIES => Sha256::digest(&bytes).into(),
            _ => table_digest(bytes.len() as u64, &blocks),
        });
        let artifact_id = stored.row.artifact_id;
        Self {
            announced: AnnouncedFragment {
                artifact_id,
                number,
                total_bytes: bytes.len() as u64,
                digest,
            },
            bytes,
        }
    }
}

fn send(to: &Artifacts, forged: &Forged) -> Result<(), CallError> {
    let mut incoming = Box::new(IncomingFragment::begin(to, forged.announced)?);
    forged.bytes.chunks(70_001).try_for_each(|piece| incoming.write(piece))?;
    incoming.finish().map(drop)
}

type Forge = fn(&mut SplitMix64, &StoredArtifact, Coding, u64) -> Forged;

/// Each kind with several texts. The error message must contain one of them.
const KINDS: [(&str, &[&str], Forge); 10] = [
    ("other bytes than announced", &["digest differs"], other_bytes),
    ("other lengths than announced", &["bytes instead of"], other_length),
    ("other bytes with a matching digest", &["another digest"], matching_digest),
    ("other bytes without a digest", &["another digest"], no_digest),
    ("other lengths with a matching digest", &["bytes, not"], matching_length),
    ("a fragment of another artifact", &["another digest", "bytes, not"], other_artifact),
    ("another fragment of the artifact", &["another digest", "bytes, not"], other_index),
    ("a fragment of another code", &["another digest", "bytes, not"], other_code),
    ("numbers that do not exist", &["and no number"], unknown_number),
    ("an older generation", &["is at generation"], older_generation),
];

fn other_bytes(rng: &mut SplitMix64, stored: &StoredArtifact, coding: Coding, node: u64) -> Forged {
    let mut forged = Forged::good(stored, coding, node);
    let at = rng.index(forged.bytes.len());
    forged.bytes[at] ^= 1 << rng.index(8);
    forged
}

fn other_length(
    rng: &mut SplitMix64,
    stored: &StoredArtifact,
    coding: Coding,
    node: u64,
) -> Forged {
    let mut forged = Forged::good(stored, coding, node);
    if rng.index(2) == 0 {
        forged.bytes.truncate(rng.index(forged.bytes.len()));
    } else {
        let more = 1 + rng.index(70_000);
        forged.bytes.extend(rng.bytes(more));
    }
    forged
}

fn matching_digest(
    rng: &mut SplitMix64,
    stored: &StoredArtifact,
    coding: Coding,
    node: u64,
) -> Forged {
    let Forged { announced, mut bytes } = Forged::good(stored, coding, node);
    let from = rng.index(bytes.len());
    let count = 1 + rng.index(bytes.len() - from);
    let replacement = rng.bytes(count);
    bytes[from..from + replacement.len()].copy_from_slice(&replacement);
    let at = rng.index(bytes.len());
    bytes[at] = !fragments(&stored.bytes, coding)[fragment_of(announced.number) as usize][at];
    Forged::with_bytes(stored, announced.number, bytes)
}

fn no_digest(rng: &mut SplitMix64, stored: &StoredArtifact, coding: Coding, node: u64) -> Forged {
    let mut forged = other_bytes(rng, stored, coding, node);
    forged.announced.digest = None;
    forged
}

fn matching_length(
    rng: &mut SplitMix64,
    stored: &StoredArtifact,
    coding: Coding,
    node: u64,
) -> Forged {
    let forged = other_length(rng, stored, coding, node);
    Forged::with_bytes(stored, forged.announced.number, forged.bytes)
}

fn other_artifact(
    rng: &mut SplitMix64,
    stored: &StoredArtifact,
    coding: Coding,
    node: u64,
) -> Forged {
    let number = file_of(&stored.row, node).unwrap();
    let bytes = if rng.index(2) == 0 { rng.bytes(stored.bytes.len()) } else { random_bytes(rng) };
    let fragment = fragment_of(number) as usize;
    let forged = fragments(&bytes, coding).swap_remove(fragment);
    Forged::with_bytes(stored, number, unlike(&fragments(&stored.bytes, coding)[fragment], forged))
}

/// Returns `forged`, or a fragment of twice its length if it equals `good`. At the end of a small
/// artifact, all fragments are the same zeros.
fn unlike(good: &[u8], forged: Vec<u8>) -> Vec<u8> {
    if forged == good { [&forged[..], &forged].concat() } else { forged }
}

/// Returns another fragment of the artifact. Plain copies are equal, so for them it returns the
/// bytes of the artifact twice.
fn other_index(rng: &mut SplitMix64, stored: &StoredArtifact, coding: Coding, node: u64) -> Forged {
    let number = file_of(&stored.row, node).unwrap();
    if coding.is_copies() {
        return Forged::with_bytes(stored, number, [&stored.bytes[..], &stored.bytes].concat());
    }
    let others: Vec<usize> =
        (0..coding.fragments()).filter(|other| *other != fragment_of(number) as usize).collect();
    let good = &fragments(&stored.bytes, coding)[fragment_of(number) as usize];
    let other = fragments(&stored.bytes, coding).swap_remove(*rng.pick(&others));
    Forged::with_bytes(stored, number, unlike(good, other))
}

fn other_code(rng: &mut SplitMix64, stored: &StoredArtifact, coding: Coding, node: u64) -> Forged {
    let number = file_of(&stored.row, node).unwrap();
    let good = &fragments(&stored.bytes, coding)[fragment_of(number) as usize];
    let codes = [(2, 1), (3, 1), (3, 2), (4, 3), (5, 2)].map(|(k, m)| Coding::new(k, m).unwrap());
    let forged = fragments(&stored.bytes, *rng.pick(&codes)).swap_remove(rng.index(3));
    Forged::with_bytes(stored, number, unlike(good, forged))
}

fn unknown_number(
    rng: &mut SplitMix64,
    stored: &StoredArtifact,
    coding: Coding,
    node: u64,
) -> Forged {
    let mut forged = Forged::good(stored, coding, node);
    let first = if coding.is_copies() { 1 } else { coding.fragments() };
    forged.announced.number =
        file_number(stored.row.generation, (first + rng.index(256 - first)) as u32);
    forged
}

fn older_generation(
    rng: &mut SplitMix64,
    stored: &StoredArtifact,
    coding: Coding,
    node: u64,
) -> Forged {
    let mut forged = Forged::good(stored, coding, node);
    let older = rng.index(stored.row.generation as usize) as u64;
    forged.announced.number = file_number(older, fragment_of(forged.announced.number));
    forged
}

/// Returns an artifact that was encoded again, so that it has an older generation.
fn encoded_again(
    fixture: &TestFixture,
    rng: &mut SplitMix64,
    artifact_id: u64,
) -> (StoredArtifact, Coding) {
    let (coding, nodes) = random_coding(rng);
    let mut stored = fixture.store(artifact_id, coding, random_bytes(rng), &nodes);
    stored.row.set_generation((1 << 40) + rng.index(1_000) as u64);
    let folders: BTreeMap<u64, _> =
        nodes.iter().map(|node| (*node, fixture.nodes[node].files.clone())).collect();
    for (node, files) in folders {
        let Forged { announced, bytes } = Forged::good(&stored, coding, node);
        let mut writer = files.create().unwrap().for_fragment(announced.digest.as_ref());
        writer.write(&bytes).unwrap();
        writer.finish(None, None).unwrap();
        files.keep(writer, artifact_id, file_of(&stored.row, node).unwrap()).unwrap();
    }
    fixture.rows.put(&stored.row);
    (stored, coding)
}

#[test]
fn invalid_fragments_are_refused_with_a_reason_and_change_no_disk() {
    let fixture = TestFixture::new(5);
    let mut artifact_id = 0;
    for (kind, (name, words, make)) in KINDS.iter().enumerate() {
        for artifact in 0..CASES / CASES_AN_ARTIFACT {
            let mut rng = SplitMix64::new((kind as u64) << 32 | artifact);
            artifact_id += 1;
            let (stored, coding) = encoded_again(&fixture, &mut rng, artifact_id);
            let all: Vec<u64> = holders(&stored.row).into_iter().collect();
            let before = fixture.files();
            for case in 0..CASES_AN_ARTIFACT {
                let node = *rng.pick(&all);
                let forged = make(&mut rng, &stored, coding, node);
                // The receiver holds this fragment, another one, or none.
                let to = &fixture.nodes[&(1 + rng.index(5) as u64)];
                let context = format!("{name}, artifact {artifact}, case {case}, {coding:?}");
                let why = match send(to, &forged) {
                    Err(CallError::Invalid(why) | CallError::Precondition(why)) => why,
                    other => panic!("{context}: {other:?}"),
                };
                assert!(words.iter().any(|word| why.contains(word)), "{context}: {why}");
            }
            assert!(fixture.files() == before, "{name}, artifact {artifact}: a disk changed");
            for node in all {
                send(&fixture.nodes[&node], &Forged::good(&stored, coding, node))
                    .expect("a valid fragment is accepted");
            }
            assert!(
                fixture.files() == before,
                "{name}, artifact {artifact}: a valid fragment changed the disk"
            );
            fixture.remove(&stored);
        }
    }
}

#[test]
fn fragments_of_deleted_artifacts_are_refused_and_leave_no_files() {
    let fixture = TestFixture::new(5);
    for case in 0..CASES {
        let mut rng = SplitMix64::new(case);
        let (coding, nodes) = random_coding(&mut rng);
        let size = 1 + rng.index(3_000);
        let node = nodes[0];
        let mut stored = fixture.store(case + 1, coding, rng.bytes(size), &nodes);
        let good = Forged::good(&stored, coding, node);
        let to = &fixture.nodes[&node];
        // The transfer starts before the deletion and ends after it.
        let mut incoming = Box::new(
            IncomingFragment::begin(to, good.announced).expect("the artifact still exists"),
        );
        incoming.write(&good.bytes).expect("the disk has space");
        stored.row.set_state(ArtifactState::ARTIFACT_DELETING);
        fixture.rows.put(&stored.row);
        fixture
            .nodes
            .values()
            .for_each(|node| node.files.remove(stored.row.artifact_id).expect("removed"));
        let refused = |outcome: Result<(), CallError>, words: &str| match outcome {
            Err(CallError::Precondition(why)) => assert!(why.contains(words), "case {case}: {why}"),
            other => panic!("case {case}: {other:?}"),
        };
        refused(incoming.finish().map(drop), "is being deleted");
        refused(send(to, &good), "is being deleted");
        fixture.remove(&stored);
        fixture.rows.remove(stored.row.artifact_id + 1);
        refused(send(to, &good), "does not exist any more");
        assert!(fixture.files().is_empty(), "case {case}: {:?}", fixture.files().keys());
    }
}

#[test]
fn fragments_of_unfinished_uploads_are_checked_as_far_as_the_rows_allow() {
    let fixture = TestFixture::new(5);
    let coding = Coding::new(2, 1).expect("a code");
    let mut rng = SplitMix64::new(3);
    let stored = fixture.store(10, coding, rng.bytes(200_000), &[1, 2, 3]);
    let to = &fixture.nodes[&1];
    let mut good = Forged::good(&stored, coding, 1);
    for digest in [None, good.announced.digest] {
        let mut forged = other_bytes(&mut rng, &stored, coding, 1);
        good.announced.digest = digest;
        forged.announced.digest = digest;
        assert_eq!(send(to, &good), Ok(()));
        let before = fixture.files();
        assert!(matches!(
            send(to, &forged),
            Err(CallError::Invalid(_) | CallError::Precondition(_))
        ));
        assert!(fixture.files() == before, "a disk changed");
    }
}
