//! Formats the figures of a storm beside their targets. They don't decide the verdict.

use comfy_table::{Table, presets::UTF8_HORIZONTAL_ONLY};
use raftgrid_proto::v1::RoundSummary;

use super::faults::{Hit, Tally};
use super::options::Storm;
use super::run::Outcome;
use super::schedule::Kind;
use crate::limits::{STORM_AFTERMATH_MS, STORM_PAUSES_SHOWN};
use crate::report::quantile;

/// Returns the milliseconds between each two syncs, from round `first` on, and the later round.
fn pauses(rounds: &[RoundSummary], first: u64) -> Vec<(u64, u64)> {
    // The history of a long job leaves out rounds.
    let pairs = rounds
        .windows(2)
        .filter(|pair| pair[0].round >= first && pair[0].round + 1 == pair[1].round);
    pairs
        .map(|pair| (pair[1].committed_at_ms.abs_diff(pair[0].committed_at_ms), pair[1].round))
        .collect()
}

fn seconds(ms: Option<u64>) -> String {
    ms.map_or_else(|| "–".to_owned(), |ms| format!("{:.1} s", ms as f64 / 1_000.0))
}

pub fn table(storm: &Storm, tally: &Tally, outcome: &Outcome) -> String {
    let lasted = tally.lasted;
    let first_round = tally.start.map_or(0, |(_, round)| round);
    let rate = |count: u64| {
        format!("{count} ({:.0} an hour)", count as f64 * 3_600.0 / lasted.as_secs_f64().max(1.0))
    };
    let pauses = pauses(&outcome.rounds, first_round);
    let times: Vec<u64> = pauses.iter().map(|(ms, _)| *ms).collect();
    let usual = quantile(&times, 0.5);
    let longest = quantile(&times, 1.0);
    let slowest_round = pauses.iter().max().map_or(0, |(_, round)| *round);
    let rounds = outcome.ledger.audit.rounds_committed;
    let fewest = (0..rounds).map(|round| outcome.ledger.shards_of(round)).min().unwrap_or(0);
    let on_workers: u64 =
        tally.faults.iter().filter(|(kind, _)| **kind != Kind::KillLeader).map(|(_, n)| n).sum();

    let mut table = Table::new();
    table.load_style(UTF8_HORIZONTAL_ONLY);
    table.set_header(["storm", "measured", "target"]);
    let mut row = |name: &str, measured: String, target: &str| {
        table.add_row([name, measured.as_str(), target]);
    };
    row("duration", format!("{} s, {rounds} syncs", lasted.as_secs()), "");
    row(
        "faults of trainers and workers",
        rate(on_workers),
        &format!("{} an hour", storm.faults_per_hour),
    );
    for (kind, count) in &tally.faults {
        row(&kind.to_string(), rate(*count), "");
    }
    row("fewest shards in a sync", fewest.to_string(), &storm.trainers.to_string());
    row("acknowledgements", outcome.acks.len().to_string(), "");
    row("gradients computed twice", outcome.ledger.audit.compared.to_string(), "");
    row("kill to next accepted gradient, median", seconds(quantile(&tally.returns_ms, 0.5)), "5 s");
    row("kill to next accepted gradient, longest", seconds(quantile(&tally.returns_ms, 1.0)), "");
    row("killed trainers not back at the end", tally.away.len().to_string(), "");
    row("time between syncs, median", seconds(usual), "");
    row(
        "time between syncs, longest",
        format!("{} (round {slowest_round})", seconds(longest)),
        "6 s",
    );
    row(
        "the same beyond the median",
        seconds(longest.zip(usual).map(|(longest, usual)| longest - usual)),
        "6 s",
    );
    table.to_string()
}

/// Returns a line for each of the longest pauses, with the faults that can have caused it.
pub fn longest_pauses(tally: &Tally, rounds: &[RoundSummary]) -> Vec<String> {
    let mut pauses = pauses(rounds, tally.start.map_or(0, |(_, round)| round));
    pauses.sort_unstable();
    let explain = |&(ms, round): &(u64, u64)| {
        let until_ms =
            rounds.iter().find(|it| it.round == round).map_or(0, |it| it.committed_at_ms);
        let from_ms = until_ms - ms as i64;
        let overlaps = |hit: &&Hit| {
            hit.at_ms < until_ms && hit.at_ms + hit.lasts_ms + STORM_AFTERMATH_MS > from_ms
        };
        let hits: Vec<String> =
            tally.hits.iter().filter(overlaps).map(|hit| describe(hit, from_ms)).collect();
        let causes = if hits.is_empty() { "no fault".to_owned() } else { hits.join(", ") };
        format!("round {round} took {}: {causes}", seconds(Some(ms)))
    };
    pauses.iter().rev().take(STORM_PAUSES_SHOWN).map(explain).collect()
}

/// The times in the text count from `from_ms`.
fn describe(hit: &Hit, from_ms: i64) -> String {
    let time = |ms: i64| format!("{:+.1} s", (ms - from_ms) as f64 / 1_000.0);
    let number = hit.victim + 1;
    let at = time(hit.at_ms);
    let until = time(hit.at_ms + hit.lasts_ms);
    match hit.kind {
        Kind::KillTrainer => format!("trainer of worker-{number} killed at {at}"),
        Kind::KillWorker => format!("worker-{number} killed at {at}"),
        Kind::StallTrainer => format!("trainer of worker-{number} stalled from {at} to {until}"),
        Kind::StallWorker => format!("worker-{number} stalled from {at} to {until}"),
        Kind::Partition => format!("worker-{number} partitioned from {at} to {until}"),
        Kind::KillLeader => format!("leader replica-{number} killed at {at}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_begin_with_the_storm_and_skip_gaps_in_the_history() {
        let summary = |(round, committed_at_ms)| RoundSummary {
            round,
            committed_at_ms,
            ..RoundSummary::default()
        };
        let rounds = [(0, 0), (1, 9_000), (2, 10_000), (4, 30_000), (5, 33_000)].map(summary);
        assert_eq!(pauses(&rounds, 1), [(1_000, 2), (3_000, 5)]);
    }

    #[test]
    fn the_longest_pauses_name_their_faults() {
        let summary = |(round, committed_at_ms)| RoundSummary {
            round,
            committed_at_ms,
            ..RoundSummary::default()
        };
        let rounds = [(0, 10_000), (1, 11_000), (2, 17_500)].map(summary);
        let hit = |(kind, at_ms, lasts_ms)| Hit { kind, victim: 1, at_ms, lasts_ms };
        let hits = [
            (Kind::KillWorker, 1_000, 0),
            (Kind::Partition, 11_500, 20_000),
            (Kind::KillLeader, 14_000, 0),
        ];
        let tally = Tally { hits: hits.into_iter().map(hit).collect(), ..Tally::default() };
        let longest = "round 2 took 6.5 s: worker-2 partitioned from +0.5 s to +20.5 s, leader \
                       replica-2 killed at +3.0 s";
        assert_eq!(longest_pauses(&tally, &rounds), [longest, "round 1 took 1.0 s: no fault"]);
    }
}
