//! Reads the ledger of a train job, from the rows and the artifacts of its archive.

use std::ops::Range;

use protobuf::Message;
use raftgrid_proto::v1::{JobLedgerRequest, LedgerRound, LedgerRounds};
use raftgrid_rpc::methods::JOB_LEDGER;

use crate::call::Client;
use crate::error::ClientError;

/// The leader may merge an artifact into a larger one before it is read.
const PAGE_ATTEMPTS_MAX: u32 = 8;

impl Client {
    /// Visits committed rounds of a train job in order, also those before its origin.
    ///
    /// Fails with `NotFound` if the job or one of the rounds doesn't exist.
    pub fn job_ledger(
        &self,
        job_id: &str,
        rounds: Range<u64>,
        mut visit: impl FnMut(LedgerRound),
    ) -> Result<(), ClientError> {
        let mut next = rounds.start;
        while next < rounds.end {
            let (page, end_round) = self.ledger_page(job_id, next)?;
            let wanted = next..end_round.min(rounds.end);
            page.into_iter().filter(|it| wanted.contains(&it.round)).for_each(&mut visit);
            next = end_round.max(next + 1);
        }
        Ok(())
    }

    /// Returns rounds that include `from_round`, and the first round of the next page.
    fn ledger_page(
        &self,
        job_id: &str,
        from_round: u64,
    ) -> Result<(Vec<LedgerRound>, u64), ClientError> {
        let request =
            JobLedgerRequest { job_id: job_id.to_owned(), from_round, ..Default::default() };
        let mut attempts = 1;
        loop {
            let page = self.call(&JOB_LEDGER, &request, self.config().timeout)?;
            if page.artifact.is_empty() {
                return Ok((page.rounds.into_vec(), page.end_round));
            }
            match self.ledger_segment(&page.artifact) {
                Err(ClientError::NotFound(_)) if attempts < PAGE_ATTEMPTS_MAX => attempts += 1,
                segment => return Ok((segment?.rounds.into_vec(), page.end_round)),
            }
        }
    }

    fn ledger_segment(&self, artifact: &str) -> Result<LedgerRounds, ClientError> {
        let mut bytes = Vec::new();
        self.get_artifact(artifact, &mut bytes, &mut |_, _| {})?;
        LedgerRounds::parse_from_bytes(&bytes).map_err(|cause| {
            ClientError::Internal(format!("artifact {artifact} is not a part of a ledger: {cause}"))
        })
    }
}
