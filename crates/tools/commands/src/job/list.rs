//! `gridctl job ls`.

use raftgrid_client::Client;
use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::{Job, ListJobsRequest};
use raftgrid_rpc::methods::LIST_JOBS;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::ago;
use serde_json::Value;
use structopt::StructOpt;

use super::round_count::with_limit;
use super::{calls, job_json};
use crate::context::Context;

const PHASES: &[&str] = &[
    "waiting",
    "init",
    "running",
    "paused",
    "storing",
    "completed",
    "failed",
    "rejected",
    "cancelled",
];

#[derive(Debug, StructOpt)]
pub struct Ls {
    /// Text that the names contain
    #[structopt(value_name = "TEXT")]
    pub text: Option<String>,
    /// Phase of the jobs, such as waiting, running or failed
    #[structopt(
        long,
        possible_values = PHASES,
        hide_possible_values = true,
        value_name = "PHASE"
    )]
    pub phase: Option<String>,
    /// User who submitted the jobs
    #[structopt(long, value_name = "USER")]
    pub owner: Option<String>,
    /// How many jobs to list at most
    #[structopt(long, default_value = "100", value_name = "N")]
    pub limit: usize,
}

impl Ls {
    fn includes(&self, job: &Job) -> bool {
        // The principal of a user in a group is GROUP/USER.
        let is_owner = |owner: &String| {
            job.principal == *owner || job.principal.ends_with(&format!("/{owner}"))
        };
        self.text
            .as_ref()
            .is_none_or(|text| job.job_id.to_lowercase().contains(&text.to_lowercase()))
            && self.phase.as_ref().is_none_or(|phase| *phase == job.status)
            && self.owner.as_ref().is_none_or(is_owner)
    }
}

pub(super) fn run(context: &Context, args: &Ls) -> Result<()> {
    if args.limit == 0 {
        return Err(Failure::usage("--limit must be at least 1", "--limit 100"));
    }
    let (jobs, has_more) = find(&context.client()?, args.limit, |job| args.includes(job))?;
    show(context, &jobs);
    if has_more {
        context
            .output
            .note(format_args!("there are more than {} jobs; try: --limit N", args.limit));
    }
    Ok(())
}

/// Returns up to `count` of the wanted jobs, the newest first, and whether there are more.
pub(crate) fn find(
    client: &Client,
    count: usize,
    is_wanted: impl Fn(&Job) -> bool,
) -> Result<(Vec<Job>, bool)> {
    let mut jobs = Vec::new();
    let limit = i32::try_from(count.saturating_add(1)).unwrap_or(PAGE_ROWS_MAX).min(PAGE_ROWS_MAX);
    let mut request =
        ListJobsRequest { limit, newest_first: true, with_waiting: true, ..Default::default() };
    while jobs.len() <= count {
        let page = client.call(&LIST_JOBS, &request, client.config().timeout)?;
        jobs.extend(page.jobs.into_iter().filter(&is_wanted));
        if page.next_page_token.is_empty() || page.next_page_token == request.page_token {
            break;
        }
        request.page_token = page.next_page_token;
        request.limit = PAGE_ROWS_MAX;
    }
    let has_more = jobs.len() > count;
    jobs.truncate(count);
    jobs.iter_mut().for_each(|job| explain(client, job));
    Ok((jobs, has_more))
}

pub(crate) fn show(context: &Context, jobs: &[Job]) {
    let headers = ["job", "type", "phase", "rounds", "owner", "created", "reason"];
    let json = Value::Array(jobs.iter().map(job_json).collect());
    context.output.show(&headers, jobs.iter().map(row).collect(), &json);
}

/// Gives a job that waits the reason of its task.
fn explain(client: &Client, job: &mut Job) {
    if !job.waiting_task.is_empty()
        && let Ok(why) = client.explain_task(&job.waiting_task)
    {
        job.reason = why.summary;
    }
}

fn row(job: &Job) -> Vec<String> {
    let train = job.get_spec().get_train();
    let rounds = match job.get_spec().has_train() {
        true => with_limit(job.rounds_committed, "/", train.rounds),
        false => String::new(),
    };
    let mut reasons = Vec::from_iter(job.calls.as_ref().map(calls::summary));
    reasons.extend((!job.reason.is_empty()).then(|| job.reason.clone()));
    vec![
        job.get_job_id().to_owned(),
        calls::job_type(job).to_owned(),
        job.status.clone(),
        rounds,
        job.principal.clone(),
        ago(job.get_created_at_ms() / 1_000),
        reasons.join("; "),
    ]
}
