//! Names the settings that would raise the goodput of a job.

use raftgrid_proto::v1::{Advice, Goodput, Job};

/// Trainers may be idle for this share of their time without any advice.
const IDLE_SHARE_MAX: f64 = 0.05;
/// In the first rounds, trainers mostly wait for each other's start.
const ROUNDS_MIN: u64 = 2;

/// What the advice depends on, beside the job and its times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Circumstances {
    pub has_lost_a_node: bool,
    /// Of the job's loop, in updates.
    pub delay: u32,
}

/// Returns nothing if the trainers are rarely idle, or if no setting helps.
pub(super) fn for_job(job: &Job, goodput: &Goodput, circumstances: Circumstances) -> Vec<Advice> {
    let Circumstances { has_lost_a_node, delay } = circumstances;
    let waiting_share = (goodput.share(goodput.waiting_ms) - spare_share(job)).max(0.0);
    let syncing_share = goodput.share(goodput.syncing_ms);
    let is_rarely_idle = waiting_share + syncing_share <= IDLE_SHARE_MAX;
    if is_rarely_idle || job.rounds_committed < job.first_round + ROUNDS_MIN {
        return Vec::new();
    }
    let mut causes = [
        (syncing_share, vec![against_syncing(job, goodput, delay)]),
        (waiting_share, against_waiting(job, has_lost_a_node)),
    ];
    causes.sort_by(|one, other| other.0.total_cmp(&one.0));
    let large = causes.into_iter().filter(|(share, _)| *share > IDLE_SHARE_MAX / 2.0);
    large.flat_map(|(_, advice)| advice).collect()
}

/// Returns the share of the job's tasks that have no shard. They wait on purpose.
fn spare_share(job: &Job) -> f64 {
    let train = job.get_spec().get_train();
    let idle_tasks =
        if job.pins_shards { train.spares } else { train.tasks().saturating_sub(train.shards) };
    f64::from(idle_tasks) / f64::from(train.tasks().max(1))
}

fn against_syncing(job: &Job, goodput: &Goodput, delay: u32) -> Advice {
    let syncs_per_step = goodput.syncing_ms as f64 / goodput.computing_ms.max(1) as f64;
    let updates_per_step = goodput.updates as f64 / goodput.steps.max(1) as f64;
    let enough = f64::from(delay) + (syncs_per_step * updates_per_step).ceil().max(1.0);
    // A long delay costs quality, and none hides the sync before an evaluation.
    if enough <= updates_per_step / 2.0 {
        return advice(
            "delay",
            format!("to compute during the syncs between batches, pass delay={enough}"),
        );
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

fn against_waiting(job: &Job, has_lost_a_node: bool) -> Vec<Advice> {
    let train = job.get_spec().get_train();
    let shards = train.shards;
    if shards == 1 || train.elastic {
        return Vec::new();
    }
    if train.tasks() < shards && !shards.is_multiple_of(train.tasks()) {
        let text = format!("for an even load, use --trainers that divide the {shards} shards");
        return vec![advice("trainers", text)];
    }
    let lacks_a_spare = train.spares == 0 && train.trainers <= shards && train.sites.is_empty();
    let spares = (has_lost_a_node && lacks_a_spare).then(|| {
        let text = "to replace a lost machine at once, use --spares 1; the bits stay the same";
        advice("spares", text.to_owned())
    });
    spares.into_iter().chain(for_rounds_that_do_not_wait(job)).collect()
}

fn for_rounds_that_do_not_wait(job: &Job) -> Option<Advice> {
    let train = job.get_spec().get_train();
    let (setting, helps) = if job.pins_shards {
        ("elastic", train.sites.is_empty())
    } else {
        ("quorum", train.quorum == 0 && train.min_contributions == 0)
    };
    let text = format!(
        "to go on without a slow or lost trainer, use --{setting}; the bits will then vary"
    );
    helps.then(|| advice(setting, text))
}

fn advice(setting: &str, text: String) -> Advice {
    Advice { setting: setting.to_owned(), text, ..Advice::default() }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::TrainSpec;

    use super::*;

    /// It has 4 shards, and a trainer for each.
    fn job(pins_shards: bool, change: impl FnOnce(&mut TrainSpec)) -> Job {
        let mut job = Job { pins_shards, rounds_committed: 5, ..Job::default() };
        let train = job.mut_spec().mut_train();
        train.shards = 4;
        train.trainers = 4;
        change(train);
        job
    }

    /// The job has computed 10 steps of 50 updates in 1,000 ms.
    fn goodput(job: &Job, syncing_ms: u64, waiting_ms: u64) -> Goodput {
        Goodput {
            computing_ms: 1_000,
            syncing_ms,
            waiting_ms,
            steps: 10,
            updates: if job.pins_shards { 500 } else { 0 },
            ..Goodput::default()
        }
    }

    fn settings(job: &Job, waiting_ms: u64, has_lost_a_node: bool) -> Vec<String> {
        let all =
            for_job(job, &goodput(job, 0, waiting_ms), Circumstances { has_lost_a_node, delay: 0 });
        all.into_iter().map(|it| it.setting).collect()
    }

    #[test]
    fn advice_begins_above_five_percent_and_covers_the_measured_sync() {
        let pinned = job(true, |_| ());
        let advice_for = |syncing_ms, delay| {
            let circumstances = Circumstances { delay, ..Circumstances::default() };
            for_job(&pinned, &goodput(&pinned, syncing_ms, 10), circumstances)
        };
        assert_eq!(advice_for(40, 0), []);
        assert!(advice_for(190, 0)[0].text.ends_with("delay=10"));
        assert!(advice_for(190, 10)[0].text.ends_with("delay=20"));
        assert!(advice_for(190, 20)[0].text.ends_with("`every` by 4"));
        assert!(advice_for(990, 0)[0].text.ends_with("`every` by 20"));
        let uneven = job(false, |train| train.trainers = 3);
        let all = for_job(&uneven, &goodput(&uneven, 100, 500), Circumstances::default());
        assert_eq!(Vec::from_iter(all.into_iter().map(|it| it.setting)), ["trainers", "bits"]);
    }

    #[test]
    fn a_spare_is_advised_only_after_the_loss_of_a_node() {
        assert_eq!(settings(&job(true, |_| ()), 500, false), ["elastic"]);
        assert_eq!(settings(&job(true, |_| ()), 500, true), ["spares", "elastic"]);
        assert_eq!(settings(&job(false, |_| ()), 500, true), ["spares", "quorum"]);
    }

    #[test]
    fn no_advice_names_what_is_set_or_refused() {
        assert_eq!(settings(&job(true, |train| train.spares = 1), 900, true), ["elastic"]);
        assert_eq!(settings(&job(false, |train| train.trainers = 5), 900, true), ["quorum"]);
        assert_eq!(settings(&job(false, |train| train.quorum = 3), 500, true), ["spares"]);
        assert!(settings(&job(true, |train| train.elastic = true), 500, true).is_empty());
        let at_sites = job(true, |train| train.sites.push("north".to_owned()));
        assert!(settings(&at_sites, 500, true).is_empty());
    }

    #[test]
    fn the_waiting_of_a_spare_needs_no_advice() {
        assert!(settings(&job(true, |train| train.spares = 1), 250, false).is_empty());
    }
}
