//! A replica computes the kept rounds again. The results must be those of the ledger, bit for bit.

use std::fmt;
use std::ops::Range;

use raftgrid_base::hex;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::RecomputeRoundResponse;
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::{Value, json};

/// The results of one replica.
#[derive(Clone, Debug, Default)]
pub struct Recomputed {
    pub endpoint: String,
    pub node_id: u64,
    /// The first round, and the one after the last.
    pub range: (u64, u64),
    /// SHA-256 of the newest computed model.
    pub model_digest: Vec<u8>,
    /// `round 7: …` for each round that differs, the oldest first.
    pub differing: Vec<String>,
    /// Why the replica has not computed all kept rounds.
    pub error: Option<String>,
}

type Answer<T> = std::result::Result<T, ClientError>;

impl Recomputed {
    /// Lets `replica`, a client that knows only `endpoint`, compute the rounds that `cluster`
    /// keeps.
    pub fn get(cluster: &Client, replica: &Client, endpoint: String, job: &str) -> Self {
        let kept = || {
            cluster
                .audit_job(job, false)
                .map(|audit| audit.retained_from_round..audit.rounds_committed)
        };
        let mut found = Self { endpoint, ..Self::default() };
        found.error = found
            .compute(kept, |round| replica.recompute_round(job, round))
            .err()
            .map(|it| it.to_string());
        if found.error.is_none() && found.range.0 == found.range.1 {
            found.error = Some("not checked, because the job keeps no round".to_owned());
        }
        found
    }

    /// Begins with the newest round, because a running job drops its oldest rounds in the meantime.
    fn compute(
        &mut self,
        kept: impl Fn() -> Answer<Range<u64>>,
        recompute: impl Fn(u64) -> Answer<RecomputeRoundResponse>,
    ) -> Answer<()> {
        let rounds = kept()?;
        self.range = (rounds.end, rounds.end);
        for round in rounds.rev() {
            match recompute(round) {
                Ok(answer) => self.note(&answer),
                Err(_) if round < self.range.1 - 1 && round < kept()?.start => break,
                Err(error) => return Err(error),
            }
            self.range.0 = round;
        }
        Ok(())
    }

    /// Call it for the newest round first.
    fn note(&mut self, answer: &RecomputeRoundResponse) {
        self.node_id = answer.get_node_id();
        if self.model_digest.is_empty() {
            self.model_digest = answer.get_model_digest().to_vec();
        }
        let pairs = [
            ("model", answer.get_model_blake3(), answer.get_ledger_model_blake3()),
            ("update", answer.get_update_digest(), answer.get_ledger_update_digest()),
        ];
        for (what, computed, ledger) in pairs {
            if computed != ledger || ledger.is_empty() {
                let round = answer.get_round();
                let computed = hex::encode(computed);
                let ledger = hex::encode(ledger);
                self.differing.insert(
                    0,
                    format!("round {round}: the {what} is {computed}, the ledger has {ledger}"),
                );
            }
        }
    }

    fn rounds(&self) -> String {
        match self.range {
            (from, to) if from >= to => "no round is kept".to_owned(),
            (from, to) => format!("rounds {from} to {}", to - 1),
        }
    }

    pub fn json(&self) -> Value {
        json!({
            "endpoint": self.endpoint,
            "replica": self.node_id,
            "from_round": self.range.0,
            "to_round": self.range.1,
            "model_sha256": hex::encode(&self.model_digest),
            "differing": self.differing,
            "error": self.error,
        })
    }

    /// Fails with the first difference, or else with the first replica that has no result.
    pub fn check(job: &str, all: &[Self]) -> Result<()> {
        if let Some((one, what)) = all.iter().find_map(|one| Some((one, one.differing.first()?))) {
            return Err(Failure::new(
                format!("job {job}: replica {} recomputed another result: {what}", one.node_id),
                "keep the data directories of all replicas; compare the programs' versions and \
                 the processors",
            ));
        }
        let Some((one, error)) = all.iter().find_map(|one| Some((one, one.error.as_ref()?))) else {
            return Ok(());
        };
        Err(Failure::new(
            format!("job {job} was not recomputed on {}: {error}", one.endpoint),
            "gridctl cluster status",
        ))
    }
}

impl fmt::Display for Recomputed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node_id, endpoint, .. } = self;
        if let Some(error) = &self.error {
            return write!(out, "not recomputed on {endpoint}: {error}");
        }
        write!(out, "recomputed on replica {node_id} ({endpoint}), {}: ", self.rounds())?;
        match self.differing.len() {
            0 => write!(out, "equal to the ledger, SHA-256 {}", hex::encode(&self.model_digest)),
            count => write!(out, "{count} DIFFER: {}", self.differing[0]),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn rounds_that_a_running_job_drops_in_the_meantime_are_left_out_but_lost_ones_are_an_error() {
        // Rounds 10 to 19 are kept at first. Those below 15 are gone when they are asked for.
        let compute = |first_kept_later: u64| {
            let mut found = Recomputed::default();
            let first_kept = Cell::new(10);
            let outcome = found.compute(
                || Ok(first_kept.replace(first_kept_later)..20),
                |round| match round {
                    15.. => Ok(RecomputeRoundResponse {
                        model_digest: vec![round as u8],
                        ..Default::default()
                    }),
                    _ => Err(ClientError::NotFound("no such round".to_owned())),
                },
            );
            (outcome.is_ok(), found.range, found.model_digest)
        };
        assert_eq!(compute(15), (true, (15, 20), vec![19]));
        assert_eq!(compute(14), (false, (15, 20), vec![19]));
        let down = Recomputed {
            endpoint: "b:2".to_owned(),
            error: Some("down".to_owned()),
            ..Recomputed::default()
        };
        let failure = Recomputed::check("digits", &[Recomputed::default(), down])
            .expect_err("one has no result")
            .to_string();
        assert!(failure.contains("not recomputed on b:2: down"), "{failure}");
    }

    #[test]
    fn a_model_or_update_that_differs_or_is_not_in_the_ledger_is_told() {
        let answer = |model: &[u8], update: &[u8], ledger_update: &[u8]| {
            let mut answer = RecomputeRoundResponse::new();
            answer.set_round(7);
            answer.set_model_blake3(model.to_vec());
            answer.set_ledger_model_blake3(vec![1]);
            answer.set_update_digest(update.to_vec());
            answer.set_ledger_update_digest(ledger_update.to_vec());
            answer
        };
        let noted = |answer| {
            let mut found = Recomputed { range: (7, 8), ..Recomputed::default() };
            found.note(&answer);
            found
        };
        assert!(Recomputed::check("digits", &[noted(answer(&[1], &[2], &[2]))]).is_ok());
        for (wrong, what) in [
            (answer(&[9], &[2], &[2]), "the model is 09, the ledger has 01"),
            (answer(&[1], &[9], &[2]), "the update is 09, the ledger has 02"),
            (answer(&[1], &[], &[]), "the update is "),
        ] {
            let failure =
                Recomputed::check("digits", &[noted(wrong)]).expect_err("it differs").to_string();
            assert!(failure.contains(what), "{failure}");
        }
    }
}
