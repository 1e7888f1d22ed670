//! The flags of `gridctl train` for rounds that don't wait for all shards.

use std::time::Duration;

use raftgrid_config::duration;
use raftgrid_proto::v1::TrainSpec;
use raftgrid_terminal::failure::{Failure, Result};
use structopt::StructOpt;

pub(super) const ELASTIC: &str = "elastic: rounds leave out the rows of lost and slow trainers, so \
                                  the bits differ from those of a calm run";

#[derive(Clone, Debug, Default, StructOpt)]
pub struct RoundRules {
    /// Gradients that suffice after a deadline or without a site [default: the quorum]
    #[structopt(long, value_name = "K")]
    pub min_contributions: Option<u32>,
    /// How long a round waits for its quorum, such as 90s [default: no limit]
    #[structopt(long, value_name = "TIME", parse(try_from_str = duration::parse))]
    pub round_deadline: Option<Duration>,
    /// Further deadlines for a round with too few gradients [default: 0]
    #[structopt(long, value_name = "N")]
    pub extensions_max: Option<u32>,
    /// What follows the last extension [default: pause]
    #[structopt(long, possible_values = &["pause", "fail"], value_name = "ACTION")]
    pub on_shortfall: Option<String>,
}

/// Sets the rules of a job. Refuses rules that the cluster would refuse.
pub(crate) fn put_rules(rules: &RoundRules, quorum: u32, train: &mut TrainSpec) -> Result<()> {
    let wrong = |what: String, hint: &str| Err(Failure::usage(what, hint.to_owned()));
    if rules.min_contributions.is_some_and(|least| least == 0 || least > quorum) {
        return wrong(
            format!("--min-contributions must be between 1 and the quorum of {quorum}"),
            "--min-contributions K",
        );
    }
    let deadline_ms = rules.round_deadline.map_or(0, |deadline| deadline.as_millis() as u64);
    if rules.round_deadline.is_some() && deadline_ms == 0 {
        return wrong("--round-deadline must be at least 1ms".to_owned(), "--round-deadline 90s");
    }
    let goes_on_without_trainers = train.elastic || !train.sites.is_empty();
    let needs_deadline = [
        ("--min-contributions", rules.min_contributions.is_some() && !goes_on_without_trainers),
        ("--extensions-max", rules.extensions_max.is_some()),
        ("--on-shortfall", rules.on_shortfall.is_some()),
    ];
    if let Some((flag, _)) = needs_deadline.iter().find(|(_, given)| *given && deadline_ms == 0) {
        return wrong(format!("{flag} needs --round-deadline"), "--round-deadline 90s");
    }
    train.set_min_contributions(rules.min_contributions.unwrap_or(0));
    train.set_round_deadline_ms(deadline_ms);
    train.set_extensions_max(rules.extensions_max.unwrap_or(0));
    train.set_on_shortfall(rules.on_shortfall.clone().unwrap_or_default());
    Ok(())
}

/// Describes the rules of a job in one line. Empty if every round waits for all shards.
pub(crate) fn text(train: &TrainSpec) -> String {
    let mut parts = Vec::new();
    if train.elastic {
        parts.push(ELASTIC.to_owned());
    }
    if train.get_quorum() != 0 {
        parts.push(format!("quorum {} of {}", train.get_quorum(), train.get_shards()));
    }
    if train.get_round_deadline_ms() > 0 {
        let by_default = if train.elastic { 1 } else { train.shards };
        let least = [train.get_min_contributions(), train.get_quorum(), by_default];
        let least = least.into_iter().find(|least| *least > 0).unwrap_or(0);
        let then = if train.get_on_shortfall() == "fail" { "fails" } else { "is paused" };
        parts.push(format!(
            "deadline {} ms with at least {least}, {} extensions, then it {then}",
            train.get_round_deadline_ms(),
            train.get_extensions_max()
        ));
    }
    if !train.sites.is_empty() {
        parts.push(format!("sites {}", train.sites.join(", ")));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_described_in_one_line() {
        let mut train = TrainSpec { shards: 4, ..Default::default() };
        assert_eq!(text(&train), "");
        let rules = RoundRules {
            min_contributions: Some(3),
            round_deadline: Some(Duration::from_millis(1_500)),
            extensions_max: Some(2),
            ..RoundRules::default()
        };
        put_rules(&rules, 4, &mut train).expect("good rules");
        assert_eq!(
            text(&train),
            "deadline 1500 ms with at least 3, 2 extensions, then it is paused"
        );
    }
}
