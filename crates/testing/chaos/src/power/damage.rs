//! Damages the files that a run left: truncates the log byte by byte and flips single bits. The
//! store must then recover all acknowledged writes or refuse to start.

use std::path::Path;

use anyhow::{Context, Result};

use crate::power::BootResults;
use crate::power::boot::{boot, temporary_dir, write_image};
use crate::power::files::Image;
use crate::power::record::Recording;
use crate::random::Rng;

/// Number of bytes by which the log's files are truncated, one after another.
const TAIL_BYTES: usize = 4_096;

/// Returns whether a path in the data directory belongs to a kind of file.
type OfKind = fn(&str) -> bool;

fn is_write_ahead_log(path: &str) -> bool {
    path.starts_with("log/") && path.ends_with(".log")
}

/// Returns the content of a file.
fn content<'a>(image: &'a Image, path: &str) -> Result<&'a Vec<u8>> {
    image.get(path).and_then(Option::as_ref).with_context(|| format!("the run left no file {path}"))
}

/// Truncates each write-ahead log file of the Raft log, at every `step`-th of its last `TAIL_BYTES`
/// bytes.
pub fn torn_tail(recording: &Recording, step: usize, keep: &Path) -> Result<Vec<BootResults>> {
    let mut all = Vec::new();
    for path in recording.final_image.keys().filter(|path| is_write_ahead_log(path)) {
        let bytes = content(&recording.final_image, path)?;
        let mut result = BootResults::new(format!("{path} truncated"));
        for cut in (1..=TAIL_BYTES.min(bytes.len())).step_by(step.max(1)) {
            let mut image = recording.final_image.clone();
            image.insert(path.clone(), Some(bytes[..bytes.len() - cut].to_vec()));
            start_store(
                recording,
                &image,
                &format!("{path} without its last {cut} bytes"),
                keep,
                &mut result,
            )?;
        }
        all.push(result);
    }
    Ok(all)
}

/// Flips `flips` random bits in each kind of file, one bit per start.
pub fn bit_flips(
    recording: &Recording,
    flips: usize,
    seed: u64,
    keep: &Path,
) -> Result<Vec<BootResults>> {
    let kinds: [(&str, OfKind); 4] = [
        ("write-ahead log files", is_write_ahead_log),
        ("other files of the log", |path| path.starts_with("log/") && !is_write_ahead_log(path)),
        ("state tables", |path| path.starts_with("state-")),
        ("snapshots, identity, watermark", |path| {
            path.starts_with("snapshots/") || matches!(path, "identity" | "synced")
        }),
    ];
    let rng = &mut Rng::new(seed, 800);
    let mut all = Vec::new();
    for (name, of_kind) in kinds {
        let mut result = BootResults::new(format!("a bit flipped in {name}"));
        let filled = |path: &&String| {
            content(&recording.final_image, path).is_ok_and(|bytes| !bytes.is_empty())
        };
        let paths: Vec<&String> =
            recording.final_image.keys().filter(|path| of_kind(path)).filter(filled).collect();
        for _ in 0..if paths.is_empty() { 0 } else { flips } {
            let path = *rng.pick(&paths);
            let mut bytes = content(&recording.final_image, path)?.clone();
            let at = rng.below(bytes.len() as u64) as usize;
            let bit = rng.below(8);
            bytes[at] ^= 1 << bit;
            let mut image = recording.final_image.clone();
            image.insert(path.clone(), Some(bytes));
            start_store(
                recording,
                &image,
                &format!("{path}, byte {at}, bit {bit}"),
                keep,
                &mut result,
            )?;
        }
        all.push(result);
    }
    Ok(all)
}

fn start_store(
    recording: &Recording,
    image: &Image,
    what: &str,
    keep: &Path,
    result: &mut BootResults,
) -> Result<()> {
    let memory = temporary_dir()?;
    let dir = memory.path().join("replica");
    write_image(image, &dir)?;
    let booted = boot(&dir, &recording.cluster_id, &recording.acks);
    let wrong = booted.is_err();
    result.add(what, booted, true);
    if wrong && result.wrong.len() == 1 {
        write_image(image, &keep.join(format!("damage-{}", result.boots)))?;
    }
    Ok(())
}
