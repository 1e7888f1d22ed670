use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{
    AUDIT_JOB, CANCEL_JOB, GET_JOB, JOB_CURVES, LIST_JOBS, RECOMPUTE_ROUND, REMOVE_JOB, RESUME_JOB,
    RETRY_ELEMENTS, SCALE_JOB, STOP_JOB, SUBMIT_JOB,
};

use crate::call::{Client, all_pages, request_id};
use crate::error::ClientError;
use crate::watch::JobWatch;

impl Client {
    /// Submits a job whose files are uploaded. A job with the same name and spec counts as success.
    pub fn submit_job(&self, spec: JobSpec) -> Result<SubmitJobResponse, ClientError> {
        let request = SubmitJobRequest {
            spec: Some(spec).into(),
            request_id: request_id(),
            ..Default::default()
        };
        self.call(&SUBMIT_JOB, &request, self.config().timeout)
    }

    /// Returns a job and its tasks.
    pub fn get_job(&self, job_id: &str) -> Result<GetJobResponse, ClientError> {
        let request = GetJobRequest { job_id: job_id.to_owned(), ..Default::default() };
        let response = self.call(&GET_JOB, &request, self.config().timeout)?;
        if response.get_found() {
            Ok(response)
        } else {
            Err(ClientError::NotFound(format!("job {job_id} does not exist")))
        }
    }

    /// Returns all jobs that the caller may read.
    pub fn list_jobs(&self) -> Result<Vec<Job>, ClientError> {
        all_pages(
            |token| {
                let request = ListJobsRequest {
                    limit: PAGE_ROWS_MAX,
                    page_token: token,
                    ..Default::default()
                };
                self.call(&LIST_JOBS, &request, self.config().timeout)
            },
            |mut response| (response.take_jobs().into_vec(), response.take_next_page_token()),
        )
    }

    /// Cancels a job. Its tasks may still be stopping when this returns.
    pub fn cancel_job(&self, job_id: &str) -> Result<Job, ClientError> {
        let request = CancelJobRequest {
            job_id: job_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&CANCEL_JOB, &request, self.config().timeout)?.take_job())
    }

    /// Retries the failed elements of an array or sweep.
    pub fn retry_elements(&self, job_id: &str) -> Result<Job, ClientError> {
        let request = RetryElementsRequest {
            job_id: job_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&RETRY_ELEMENTS, &request, self.config().timeout)?.take_job())
    }

    /// Completes a train job with its newest model. Its trainers may still run when this returns.
    pub fn stop_job(&self, job_id: &str) -> Result<Job, ClientError> {
        let request = StopJobRequest {
            job_id: job_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&STOP_JOB, &request, self.config().timeout)?.take_job())
    }

    /// Sets the number of trainers of an elastic job, or of one with `job.rounds()`.
    pub fn scale_job(&self, job_id: &str, trainers: u32) -> Result<Job, ClientError> {
        let request = ScaleJobRequest {
            job_id: job_id.to_owned(),
            request_id: request_id(),
            trainers,
            ..Default::default()
        };
        Ok(self.call(&SCALE_JOB, &request, self.config().timeout)?.take_job())
    }

    /// Continues a paused job, a training that has ended, or a pipeline at its failed steps.
    pub fn resume_job(&self, job_id: &str, changes: JobChanges) -> Result<Job, ClientError> {
        let job_id = job_id.to_owned();
        let changes = Some(changes).into();
        let request =
            ResumeJobRequest { job_id, request_id: request_id(), changes, ..Default::default() };
        Ok(self.call(&RESUME_JOB, &request, self.config().timeout)?.take_job())
    }

    /// Deletes a job that has ended, with its tasks, ledger and unnamed artifacts.
    pub fn remove_job(&self, job_id: &str) -> Result<(), ClientError> {
        let request = RemoveJobRequest {
            job_id: job_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        self.call(&REMOVE_JOB, &request, self.config().timeout).map(|_| ())
    }

    /// Returns the committed rounds of a job, oldest first. All recent rounds are kept, but only
    /// some of the older ones (see `JobCurvesRequest`).
    pub fn job_curves(&self, job_id: &str) -> Result<Vec<RoundSummary>, ClientError> {
        let mut rounds = Vec::new();
        let mut from_round = 0;
        loop {
            let request = JobCurvesRequest {
                job_id: job_id.to_owned(),
                from_round,
                limit: PAGE_ROWS_MAX,
                ..Default::default()
            };
            let mut response = self.call(&JOB_CURVES, &request, self.config().timeout)?;
            rounds.extend(response.take_rounds().into_vec());
            match response.get_next_round() {
                next if next > from_round => from_round = next,
                _ => return Ok(rounds),
            }
        }
    }

    /// Compares the ledger of a job with what must be in it. Returns every contribution if
    /// `with_contributions` is set.
    pub fn audit_job(
        &self,
        job_id: &str,
        with_contributions: bool,
    ) -> Result<AuditJobResponse, ClientError> {
        let request =
            AuditJobRequest { job_id: job_id.to_owned(), with_contributions, ..Default::default() };
        self.call(&AUDIT_JOB, &request, self.config().timeout)
    }

    /// Computes a committed round again on the replica that answers. Takes as long as the first
    /// time, so the timeout is that of transfers.
    pub fn recompute_round(
        &self,
        job_id: &str,
        round: u64,
    ) -> Result<RecomputeRoundResponse, ClientError> {
        let request =
            RecomputeRoundRequest { job_id: job_id.to_owned(), round, ..Default::default() };
        // Make only one attempt: it may take minutes, and a replica doesn't stop an abandoned one.
        let timeout = self.config().transfer_timeout;
        self.call_with_attempt_timeout(&RECOMPUTE_ROUND, &request, timeout, timeout)
    }

    /// Watches a job. Returns its changes after `from_position`. If that is 0, returns the current
    /// state first, and then all further changes.
    ///
    /// The watch survives lost connections and changes of the leader, and ends when the job has
    /// finished. While no endpoint answers, it returns an error within twice the client's timeout.
    pub fn watch_job(&self, job_id: &str, from_position: u64) -> JobWatch {
        JobWatch::new(self.clone(), job_id.to_owned(), from_position)
    }
}
