//! A trainer that sends invalid gradients: many generated cases of each kind, to real
//! replicas, with a valid lease. Each is refused with a message that says why. The model stays
//! unchanged, nothing is written outside the store, and the job then trains as usual.

use std::io::Cursor;
use std::sync::Arc;
use std::thread;

use crate::harness::gradient::{Case, Tensor, send, tensor_file, tensors};
use crate::harness::trainer::{
    Heartbeats, Nodes, SHARDS, Trainer, first_model, job, submit, train_correctly,
};
use crate::harness::{Cluster, number_from_env, test_seed, wait_for};
use raftgrid_base::SplitMix64;
use raftgrid_client::{Client, Upload};
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::Client as Stub;

fn cases() -> u64 {
    number_from_env("RAFTGRID_INVALID_CALLS", 120)
}

/// Concurrent senders.
const SENDERS: u64 = 8;
/// Part of every name that must not become a file.
const MARK: &str = "rg-evil";

/// The sender's trainer, its own shard and a shard that is assigned to another trainer.
struct Bad {
    trainer: Trainer,
    own: u32,
    foreign: u32,
}

type Make = fn(&mut SplitMix64, &Bad) -> Case;

/// Each kind with its reason code, or with words of which one must be in the message. The message
/// tells the user what is wrong with a gradient.
const KINDS: [(&str, &[&str], Make); 14] = [
    ("NaN and infinities", &["is not finite"], not_finite),
    ("numbers near 1e38 and beyond", &["the norm is"], huge),
    ("other shapes", &["has shape"], other_shape),
    (
        "other dtypes",
        &["has dtype", "has an unknown dtype", "failed to read the tensor file", "the scale of"],
        other_dtype,
    ),
    (
        "tensors that are missing or unknown",
        &["is missing", "is unknown", "the scale of"],
        other_names,
    ),
    (
        "files in another format",
        &["failed to read the tensor file", "is missing", "has shape", "has dtype", "is unknown"],
        garbage,
    ),
    ("short streams", &["bytes instead of"], short),
    ("long streams", &["more than"], long),
    ("wrong hashes", &["SHA-256 differs", "a SHA-256 has 32 bytes"], wrong_hash),
    ("chunks out of order and repeated", &["chunk at offset"], out_of_order),
    ("chunks with wrong checksums", &["crc32c of the chunk"], wrong_checksum),
    ("attempts that are not the open one", &["REASON_STALE_LEASE"], old_attempt),
    ("invalid weights and shards", &["weight", "shard: "], wrong_numbers),
    ("shards of another trainer", &["is assigned to"], foreign_shard),
];

fn good(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let bytes = tensor_file(&tensors(rng));
    Case::new(bytes, &bad.trainer, bad.own)
}

fn changed(
    rng: &mut SplitMix64,
    bad: &Bad,
    change: impl FnOnce(&mut SplitMix64, &mut Vec<Tensor>),
) -> Case {
    let mut list = tensors(rng);
    change(rng, &mut list);
    Case::new(tensor_file(&list), &bad.trainer, bad.own)
}

fn put(tensor: &mut Tensor, element: usize, value: f64) {
    if tensor.dtype == "F32" {
        tensor.data[4 * element..4 * element + 4].copy_from_slice(&(value as f32).to_le_bytes());
    } else {
        tensor.data[8 * element..8 * element + 8].copy_from_slice(&value.to_le_bytes());
    }
}

fn elements(tensor: &Tensor) -> usize {
    tensor.shape.iter().product()
}

fn not_finite(rng: &mut SplitMix64, bad: &Bad) -> Case {
    changed(rng, bad, |rng, list| {
        for _ in 0..=rng.index(3) {
            let at = rng.index(list.len());
            let element = rng.index(elements(&list[at]));
            put(
                &mut list[at],
                element,
                *rng.pick(&[f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY]),
            );
        }
    })
}

fn huge(rng: &mut SplitMix64, bad: &Bad) -> Case {
    changed(rng, bad, |rng, list| {
        let at = rng.index(list.len());
        let element = rng.index(elements(&list[at]));
        let exponent = 20 + rng.index(if list[at].dtype == "F32" { 19 } else { 280 });
        let value = 10_f64.powi(exponent as i32);
        put(&mut list[at], element, if rng.index(2) == 0 { value } else { -value });
    })
}

fn other_shape(rng: &mut SplitMix64, bad: &Bad) -> Case {
    changed(rng, bad, |rng, list| {
        let at = rng.index(list.len());
        let tensor = &mut list[at];
        let width = if tensor.dtype == "F32" { 4 } else { 8 };
        let before = tensor.shape.clone();
        while tensor.shape == before {
            tensor.shape = (0..rng.index(4)).map(|_| rng.index(5)).collect();
        }
        tensor.data = vec![0; width * tensor.shape.iter().product::<usize>()];
    })
}

fn other_dtype(rng: &mut SplitMix64, bad: &Bad) -> Case {
    const NARROW: [(&str, usize); 7] =
        [("F64", 8), ("I64", 8), ("I32", 4), ("U32", 4), ("I16", 2), ("U8", 1), ("BOOL", 1)];
    const WIDE: [(&str, usize); 6] =
        [("F32", 4), ("F16", 2), ("BF16", 2), ("I8", 1), ("I64", 8), ("C64", 8)];
    changed(rng, bad, |rng, list| {
        let at = rng.index(list.len());
        let tensor = &mut list[at];
        let (dtype, width) =
            if tensor.dtype == "F32" { *rng.pick(&NARROW) } else { *rng.pick(&WIDE) };
        tensor.dtype = dtype;
        tensor.data = vec![0; width * tensor.shape.iter().product::<usize>()];
    })
}

fn other_names(rng: &mut SplitMix64, bad: &Bad) -> Case {
    const NAMES: [&str; 8] = ["W", "w ", "ww", "../w", "w/../b", "\u{0}", "__metadata", "w.scale"];
    changed(rng, bad, |rng, list| {
        let at = rng.index(list.len());
        match rng.index(3) {
            0 => {
                list.remove(at);
            }
            1 => list[at].name = format!("{}{}", rng.pick(&NAMES), rng.index(100)),
            _ => {
                let name = format!("{}{}", rng.pick(&NAMES), rng.index(100));
                list.push(Tensor { name, dtype: "F32", shape: vec![1], data: vec![0; 4] });
            }
        }
    })
}

fn garbage(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let whole = tensor_file(&tensors(rng));
    let bytes = match rng.index(4) {
        0 => (0..1 + rng.index(300)).map(|_| rng.next_u64() as u8).collect(),
        // The length of the header is wrong.
        1 => [&rng.next_u64().to_le_bytes(), &whole[8..]].concat(),
        // The file is truncated, with the correct length and digest for that.
        2 => whole[..rng.index(whole.len())].to_vec(),
        // There are more bytes after the last tensor than the header says.
        _ => [whole.clone(), vec![0; 1 + rng.index(64)]].concat(),
    };
    Case::new(if bytes.is_empty() { vec![0] } else { bytes }, &bad.trainer, bad.own)
}

fn short(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad).in_pieces(rng);
    case.head.set_total_bytes((case.bytes.len() + 1 + rng.index(1_000)) as u64);
    case
}

fn long(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad).in_pieces(rng);
    case.head.set_total_bytes((1 + rng.index(case.bytes.len() - 1)) as u64);
    case
}

fn wrong_hash(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad);
    let at = rng.index(32);
    let digest = case.head.mut_digest();
    match rng.index(3) {
        0 => digest[at] ^= 1 << rng.index(8),
        1 => digest.truncate(at.max(1)),
        _ => digest.reverse(),
    }
    case
}

fn out_of_order(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad).in_pieces(rng);
    let pieces = case.cuts.len();
    let at = rng.index(pieces - 1);
    match rng.index(3) {
        0 => case.cuts.swap(at, at + 1),
        1 => case.cuts.insert(at + 1, case.cuts[at]),
        _ => {
            case.cuts.remove(at);
        }
    }
    case
}

fn wrong_checksum(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad).in_pieces(rng);
    case.wrong_checksum = Some(rng.index(case.cuts.len()));
    case
}

fn old_attempt(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad);
    // Epochs are log positions. This one was either used by an earlier lease or never, but it is in
    // the past.
    let epoch = 1 + rng.next_u64() % (bad.trainer.epoch - 1);
    case.head.set_lease_epoch(epoch);
    case
}

fn wrong_numbers(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = good(rng, bad);
    if rng.index(2) == 0 {
        let bad = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -1.0, -f64::MIN_POSITIVE];
        case.head.set_weight(*rng.pick(&bad));
    } else {
        case.head
            .set_shard(SHARDS + (rng.next_u64() as u32 >> rng.index(31)).min(u32::MAX - SHARDS));
    }
    case
}

/// Mostly valid gradients. Invalid ones must not change the answer.
fn foreign_shard(rng: &mut SplitMix64, bad: &Bad) -> Case {
    let mut case = if rng.index(4) == 0 { not_finite(rng, bad) } else { good(rng, bad) };
    case.head.set_shard(bad.foreign);
    case
}

/// Sends all cases of a kind from `SENDERS` threads to the replicas in turn. Returns those that
/// were not refused as expected.
fn run_kind(stubs: &[Stub], bad: &Bad, kind: usize) -> Vec<String> {
    let (name, words, make) = KINDS[kind];
    let one = move |number: u64| {
        let mut rng = SplitMix64::new((kind as u64) << 32 | (test_seed() + number));
        let case = make(&mut rng, bad);
        match send(&stubs[number as usize % stubs.len()], case.chunks()) {
            Ok(ack) => Some(format!("{name}, case {number}: acknowledged: {ack:?}")),
            Err(refusal) => {
                let text = format!("{refusal:?}");
                let expected = words.iter().any(|word| text.contains(word));
                (!expected).then(|| format!("{name}, case {number}: {text}, expected {words:?}"))
            }
        }
    };
    let share = |sender: u64| -> Vec<String> {
        (0..cases()).filter(|n| n % SENDERS == sender).filter_map(one).collect()
    };
    thread::scope(|scope| {
        let senders: Vec<_> =
            (0..SENDERS).map(|sender| scope.spawn(move || share(sender))).collect();
        senders.into_iter().flat_map(|sender| sender.join().expect("a sender ends")).collect()
    })
}

/// Generates artifact names that look like paths.
fn evil_name(rng: &mut SplitMix64) -> String {
    const PARTS: [&str; 12] =
        ["..", ".", "", "/", "/etc", "~", "a/b", "..\\", "\u{0}", "%2e%2e", "\u{202e}", "con\n"];
    let parts: Vec<&str> = (0..1 + rng.index(4)).map(|_| *rng.pick(&PARTS)).collect();
    format!("{}/{}/{MARK}-{}", parts.join("/"), rng.pick(&["..", ".", ""]), rng.index(1_000))
}

fn files_with_the_mark(folder: &std::path::Path, deep: bool, found: &mut Vec<String>) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().contains(MARK) {
            found.push(entry.path().display().to_string());
        }
        if deep && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files_with_the_mark(&entry.path(), true, found);
        }
    }
}

#[test]
fn invalid_gradients_of_each_kind_are_refused_and_change_nothing() {
    let mut cluster = Cluster::prepare(3, &[]);
    // With `local`, a late heartbeat of the good node gives its shard to the bad one too.
    cluster.preset = "wan";
    cluster.start_all();
    let client = cluster.client();
    let model = first_model(&cluster);
    submit(&client, "attacked", &model, 2);
    let nodes = Arc::new(Nodes::register(cluster.client(), &["bad", "good"]));
    let _heartbeats = Heartbeats::start(&nodes);
    let bad = nodes.trainer("bad");
    let good = nodes.trainer("good");
    let (own, foreign) = wait_for("a shard for each", || {
        // Both trainers must ask: shards are leased only when all started trainers are ready.
        let own = nodes.ask(&bad);
        let foreign = nodes.ask(&good);
        Some((own.first()?.shard, foreign.first()?.shard))
    });
    let bad = Bad { trainer: bad, own, foreign };
    let stubs = cluster.stubs();
    let before = job(&client, "attacked");
    for (kind, (name, ..)) in KINDS.iter().enumerate() {
        let wrong = run_kind(&stubs, &bad, kind);
        assert!(
            wrong.is_empty(),
            "{} cases, first: {:#?}",
            wrong.len(),
            &wrong[..wrong.len().min(3)]
        );
        let now = job(&client, "attacked");
        assert_eq!((now.phase, now.accepted), (JobPhase::JOB_RUNNING, 0), "{name}: {}", now.reason);
        assert_eq!((now.model_version, &now.model_digest), (0, &before.model_digest));
    }
    path_like_names_are_refused(&cluster, &client);

    let model_after = train_correctly(&stubs, &nodes, &good, "attacked");
    assert!(
        job(&client, "attacked").quarantined_nodes.is_empty(),
        "a node is quarantined only after three refused gradients"
    );
    submit(&client, "quiet", &model, 2);
    let quiet = wait_for("the other job's trainer", || {
        Some(nodes.trainer("good")).filter(|t| t.job == "quiet")
    });
    assert_eq!(
        train_correctly(&stubs, &nodes, &quiet, "quiet"),
        model_after,
        "the invalid gradients had no effect"
    );
    // Each replica keeps a few broken uploads for a minute. Each kind has more cases than that.
    let resumable = stubs.len() * raftgrid_api::limits::RESUMABLE_UPLOADS_MAX;
    wait_for("no other file", || (cluster.uploads_on_disks() <= resumable).then_some(()));
}

fn path_like_names_are_refused(cluster: &Cluster, client: &Client) {
    let mut rng = SplitMix64::new(99);
    for number in 0..cases() {
        let name = evil_name(&mut rng);
        let upload = Upload { name: name.clone(), kind: "file".to_owned(), ..Upload::default() };
        let refused = client.put_artifact(&upload, &mut Cursor::new(b"x".to_vec()), &mut |_, _| ());
        let why = refused
            .expect_err(&format!("case {number}: the name {name:?} was accepted"))
            .to_string();
        assert!(why.contains("name"), "case {number}: {name:?}: {why}");
        let mut bytes = Vec::new();
        let read = client.get_artifact(&name, &mut bytes, &mut |_, _| ());
        assert!(read.is_err() && bytes.is_empty(), "case {number}: {name:?} was read");
    }
    let mut found = Vec::new();
    files_with_the_mark(cluster.dir.path(), true, &mut found);
    files_with_the_mark(&std::env::temp_dir(), false, &mut found);
    for folder in ["/", "/etc", "."] {
        files_with_the_mark(std::path::Path::new(folder), false, &mut found);
    }
    assert!(found.is_empty(), "{found:?}");
}
