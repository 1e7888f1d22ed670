//! The data that an elastic job has left out, because a shard was away or slow.

use std::collections::BTreeMap;
use std::ops::Range;

use raftgrid_proto::v1::{BatchSpan, LedgerRound};
use serde_json::{Value, json};

/// The line for people names only so many gaps.
const NAMED_MAX: usize = 3;

/// Consecutive batches of one shard.
#[derive(Clone, Debug)]
struct Gap {
    shard: u32,
    rounds: Range<u64>,
    loop_name: String,
    batches: Range<u64>,
    batch_size: u32,
}

#[derive(Clone, Debug, Default)]
pub struct Gaps {
    used_batches: u64,
    by_shard: BTreeMap<u32, Vec<Gap>>,
}

impl Gaps {
    /// Adds the next round of a job with so many shards.
    pub fn add(&mut self, shards: u32, round: &LedgerRound) {
        let spans = round.entries.iter().filter_map(|it| Some((it.shard, it.batches.as_ref()?)));
        let spans = BTreeMap::from_iter(spans);
        let Some(common) = spans.values().next() else { return };
        for shard in 0..shards {
            let used = spans.get(&shard).map_or(0, |span| span.used);
            self.used_batches = self.used_batches.saturating_add(used);
            self.add_gap(shard, round.round, spans.get(&shard).unwrap_or(common), used);
        }
    }

    fn add_gap(&mut self, shard: u32, round: u64, span: &BatchSpan, used: u64) {
        let end = span.first.saturating_add(span.used).saturating_add(span.skipped);
        let batches = span.first.saturating_add(used)..end;
        if batches.is_empty() {
            return;
        }
        let gaps = self.by_shard.entry(shard).or_default();
        match gaps.last_mut() {
            Some(last) if last.loop_name == span.loop_name && last.batches.end == batches.start => {
                last.batches.end = end;
                last.rounds.end = round + 1;
            }
            _ => gaps.push(Gap {
                shard,
                rounds: round..round + 1,
                loop_name: span.loop_name.clone(),
                batches,
                batch_size: span.batch_size,
            }),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Gap> {
        self.by_shard.values().flatten()
    }

    /// Is empty unless the job is elastic.
    pub fn text(&self) -> String {
        let left_out: f64 = self.all().map(|gap| gap.count() as f64).sum();
        if left_out == 0.0 {
            return if self.used_batches == 0 { "" } else { "no batch" }.to_owned();
        }
        let percent = 100.0 * left_out / (left_out + self.used_batches as f64);
        let mut named = Vec::from_iter(self.all().take(NAMED_MAX).map(Gap::text));
        let others = self.all().count() - named.len();
        named.extend((others > 0).then(|| format!("-o json lists {others} more")));
        format!("{percent:.1} % of the batches: {}", named.join("; "))
    }

    pub fn json(&self) -> Value {
        self.all().map(Gap::json).collect()
    }
}

impl Gap {
    fn count(&self) -> u64 {
        self.batches.end - self.batches.start
    }

    fn text(&self) -> String {
        format!("shard {}, {}", self.shard, describe(&self.loop_name, &self.batches))
    }

    /// Its rows are places in the order of the shard's loader.
    fn json(&self) -> Value {
        let rows = |batches: u64| batches.saturating_mul(self.batch_size.into());
        let span = |first, count| json!({"first": first, "count": count});
        let span_of_rows = span(rows(self.batches.start), rows(self.count()));
        json!({
            "shard": self.shard,
            "rounds": span(self.rounds.start, self.rounds.end - self.rounds.start),
            "loop": self.loop_name,
            "batches": span(self.batches.start, self.count()),
            "rows": (self.batch_size > 0).then_some(span_of_rows),
        })
    }
}

/// Names batches for people. See `BatchSpan`.
pub fn describe(loop_name: &str, batches: &Range<u64>) -> String {
    let numbers = format!("{} to {}", batches.start, batches.end.saturating_sub(1));
    match loop_name {
        "" => format!("updates {numbers}"),
        name => format!("batches {numbers} of {name}"),
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::LedgerEntry;

    use super::*;

    #[test]
    fn a_gap_reaches_from_an_early_push_to_the_return() {
        let mut gaps = Gaps::default();
        for (round, used) in (0..).zip([&[10, 6][..], &[10], &[10, 10]]) {
            let entry = |(shard, &used): (u32, &u64)| {
                let span = BatchSpan {
                    loop_name: "epoch 0".to_owned(),
                    first: 10 * round,
                    used,
                    skipped: 10 - used,
                    batch_size: 4,
                    ..BatchSpan::default()
                };
                LedgerEntry { shard, batches: Some(span).into(), ..LedgerEntry::default() }
            };
            let entries = (0..).zip(used).map(entry).collect();
            gaps.add(2, &LedgerRound { round, entries, ..LedgerRound::default() });
        }
        assert_eq!(gaps.text(), "23.3 % of the batches: shard 1, batches 6 to 19 of epoch 0");
        assert_eq!(gaps.json()[0]["rows"], json!({"first": 24, "count": 56}));
    }
}
