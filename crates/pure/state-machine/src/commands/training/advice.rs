//! Names the settings that would raise the goodput of a job.

use std::cmp::Reverse;

use raftgrid_proto::v1::{Advice, Goodput, Job};

/// Trainers may be idle for this share of their time without any advice.
const IDLE_SHARE_MAX: f64 = 0.05;
/// In the first rounds, trainers mostly wait for each other's start.
const ROUNDS_MIN: u64 = 2;

/// Returns nothing if the trainers are rarely idle, or if no setting helps.
pub(super) fn for_job(job: &Job, goodput: &Goodput) -> Vec<Advice> {
    let idle_share = goodput.share(goodput.waiting_ms) + goodput.share(goodput.syncing_ms);
    if idle_share <= IDLE_SHARE_MAX || job.rounds_committed < job.first_round + ROUNDS_MIN {
        return Vec::new();
    }
    let mut causes = [
        (goodput.syncing_ms, Some(against_syncing(job, goodput))),
        (goodput.waiting_ms, against_waiting(job)),
    ];
    causes.sort_by_key(|(ms, _)| Reverse(*ms));
    let large = causes.into_iter().filter(|(ms, _)| goodput.share(*ms) > IDLE_SHARE_MAX / 2.0);
    large.filter_map(|(_, advice)| advice).collect()
}

fn against_syncing(job: &Job, goodput: &Goodput) -> Advice {
    let syncs_per_step = goodput.syncing_ms as f64 / goodput.computing_ms.max(1) as f64;
    // A delay must end within the next step.
    let fits_into_a_step = syncs_per_step < 0.5 && goodput.updates >= 2 * goodput.steps;
    if fits_into_a_step {
        let updates_per_step = goodput.updates as f64 / goodput.steps as f64;
        let updates = (syncs_per_step * updates_per_step).ceil();
        let text = format!(
            "to compute during the syncs between batches, raise `delay` by {updates}; `every` must \
             stay above it"
        );
        return advice("delay", text);
    }
    let factor = (syncs_per_step / IDLE_SHARE_MAX).ceil().max(2.0);
    let (setting, longer_steps) = if job.pins_shards {
        ("every", format!("multiply `every` by {factor}"))
    } else {
        ("step", format!("make each step {factor} times as long"))
    };
    if job.get_optimizer().update_bits == 4 {
        return advice(setting, format!("to sync less, {longer_steps}"));
    }
    advice("bits", format!("to sync less, pass bits=4 if the model is large, or {longer_steps}"))
}

fn against_waiting(job: &Job) -> Option<Advice> {
    let train = job.get_spec().get_train();
    let shards = train.shards;
    if shards == 1 || train.elastic {
        return None;
    }
    if job.pins_shards {
        let text =
            "to go on without a slow or lost trainer, use --elastic; the bits will then vary";
        return train.sites.is_empty().then(|| advice("elastic", text.to_owned()));
    }
    if !shards.is_multiple_of(train.trainers) {
        let text = format!("for an even load, use --trainers that divide the {shards} shards");
        return Some(advice("trainers", text));
    }
    let text = "to go on without a slow or lost shard, use --quorum; the bits will then vary";
    (train.quorum == 0).then(|| advice("quorum", text.to_owned()))
}

fn advice(setting: &str, text: String) -> Advice {
    Advice { setting: setting.to_owned(), text, ..Advice::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The job has computed 10 steps of 50 updates in 1,000 ms.
    fn advice_for(pins_shards: bool, syncing_ms: u64, waiting_ms: u64) -> Vec<Advice> {
        let mut job = Job { pins_shards, rounds_committed: 5, ..Job::default() };
        job.mut_spec().mut_train().shards = 4;
        job.mut_spec().mut_train().trainers = if pins_shards { 4 } else { 3 };
        let goodput = Goodput {
            computing_ms: 1_000,
            syncing_ms,
            waiting_ms,
            steps: 10,
            updates: if pins_shards { 500 } else { 0 },
            ..Goodput::default()
        };
        for_job(&job, &goodput)
    }

    #[test]
    fn advice_begins_above_five_percent_and_covers_the_measured_sync() {
        assert_eq!(advice_for(true, 40, 10), []);
        assert!(advice_for(true, 190, 10)[0].text.contains("`delay` by 10;"));
        assert!(advice_for(true, 990, 10)[0].text.ends_with("`every` by 20"));
        let settings = advice_for(false, 100, 500).into_iter().map(|it| it.setting);
        assert_eq!(Vec::from_iter(settings), ["trainers", "bits"]);
    }
}
