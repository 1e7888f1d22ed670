//! Simulates power cuts at many points of a recorded run.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

use crate::power::BootResults;
use crate::power::boot::{Ack, BootOutcome, boot, temporary_dir, write_image};
use crate::power::files::{Files, Survival};
use crate::power::record::Recording;
use crate::power::trace::Call;
use crate::random::Rng;

/// Cuts the power at `points` random points, each with all kinds of surviving changes. Writes the
/// first failed image of each kind to `keep`.
pub fn rebuild(
    recording: &Recording,
    points: usize,
    seed: u64,
    keep: &Path,
) -> Result<Vec<BootResults>> {
    let mut results = [
        (Survival::Nothing, BootResults::new("power cut, no unsynced changes survive")),
        (
            Survival::Prefix,
            BootResults::new("power cut, the first unsynced changes survive, torn between sectors"),
        ),
        (
            Survival::Any,
            BootResults::new("power cut, random unsynced changes survive, torn between sectors"),
        ),
        (
            Survival::Torn,
            BootResults::new("power cut, the first unsynced changes survive, torn inside a sector"),
        ),
    ];
    let rng = &mut Rng::new(seed, 700);
    let memory = temporary_dir()?;
    let total: usize = recording.runs.iter().map(Vec::len).sum();
    let chosen = choose_points(recording, points, total, rng)?;
    let mut files = Files::new(&recording.data_dir);
    let mut number = 0;
    for run in &recording.runs {
        for (at, event) in run.iter().enumerate() {
            files.apply(event)?;
            number += 1;
            if !chosen.contains(&number) {
                continue;
            }
            // The cut happens before the next line of the trace. Everything that was answered
            // before that line's time must survive.
            let Some(before) = run.get(at + 1).map(|next| next.at) else { continue };
            let required: Vec<Ack> =
                recording.acks.iter().take_while(|ack| ack.at < before).cloned().collect();
            let dir = memory.path().join("replica");
            for (kind, result) in &mut results {
                let image = files.after_power_cut(*kind, rng);
                write_image(&image, &dir)?;
                let booted = boot(&dir, &recording.cluster_id, &required);
                let what = format!(
                    "event {number} of {total}, {} acknowledged, {event:.80?}",
                    required.len()
                );
                let fine = matches!(booted, Ok(BootOutcome::Recovered));
                // Missing or torn writes in the middle of a file count as damage, so the store may
                // refuse to start. But it must not lose data silently.
                result.add(&what, booted, matches!(kind, Survival::Any | Survival::Torn));
                if !fine && result.wrong.len() == 1 {
                    write_image(&image, &keep.join(format!("cut-{number}-{kind:?}")))?;
                }
                std::fs::remove_dir_all(&dir)?;
            }
        }
        files.process_ended();
    }
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Tests the simulation: ignores all fsyncs of files, or of directories. Then data must be lost, or
/// the simulation proves nothing.
pub fn self_test(recording: &Recording, points: usize, seed: u64) -> Result<BootResults> {
    let mut result = BootResults::new("self-test: fsyncs ignored");
    let memory = temporary_dir()?;
    for directories in [false, true] {
        let rng = &mut Rng::new(seed, 701);
        let total: usize = recording.runs.iter().map(Vec::len).sum();
        let chosen = choose_points(recording, points, total, rng)?;
        let mut files = Files::new(&recording.data_dir);
        let mut number = 0;
        let mut losses = 0;
        for run in &recording.runs {
            for (at, event) in run.iter().enumerate() {
                number += 1;
                let ignored = match event.call {
                    Call::Sync { fd } => files.is_directory(fd) == Some(directories),
                    _ => false,
                };
                if !ignored {
                    files.apply(event)?;
                }
                let Some(before) = run.get(at + 1).map(|next| next.at) else { continue };
                let required: Vec<Ack> =
                    recording.acks.iter().take_while(|ack| ack.at < before).cloned().collect();
                if !chosen.contains(&number) || required.is_empty() {
                    continue;
                }
                let dir = memory.path().join("replica");
                write_image(&files.after_power_cut(Survival::Nothing, rng), &dir)?;
                losses += usize::from(!matches!(
                    boot(&dir, &recording.cluster_id, &required),
                    Ok(BootOutcome::Recovered)
                ));
                result.boots += 1;
                std::fs::remove_dir_all(&dir)?;
            }
            files.process_ended();
        }
        if losses == 0 {
            let what = if directories { "directories" } else { "files" };
            result
                .wrong
                .push(format!("no data was lost although all fsyncs of {what} were ignored"));
        }
        result.refused += losses;
    }
    result.recovered = result.boots - result.refused;
    Ok(result)
}

/// Returns random events that concern the data directory.
fn choose_points(
    recording: &Recording,
    points: usize,
    total: usize,
    rng: &mut Rng,
) -> Result<BTreeSet<usize>> {
    let mut files = Files::new(&recording.data_dir);
    let mut relevant = Vec::new();
    let mut number = 0;
    for run in &recording.runs {
        for event in run {
            number += 1;
            if files.apply(event)? {
                relevant.push(number);
            }
        }
        files.process_ended();
    }
    let mut chosen = BTreeSet::new();
    while chosen.len() < points.min(relevant.len()) {
        chosen.insert(*rng.pick(&relevant));
    }
    debug_assert!(chosen.iter().all(|at| *at <= total));
    Ok(chosen)
}
