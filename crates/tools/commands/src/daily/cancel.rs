//! `gridctl cancel`: ends jobs.

use raftgrid_client::Client;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use structopt::StructOpt;

use crate::context::Context;
use crate::job::{job_json, list};

#[derive(Debug, StructOpt)]
pub struct Cancel {
    /// Names of the jobs
    #[structopt(value_name = "JOB", required_unless = "all")]
    pub jobs: Vec<String>,
    /// Cancel all your jobs that have not ended
    #[structopt(short, long, conflicts_with = "jobs")]
    pub all: bool,
}

/// A failure doesn't spare the later jobs. The first one is the result.
pub fn run(context: &Context, args: Cancel) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let names = if args.all { own_open_jobs(&client)? } else { args.jobs };
    if names.is_empty() {
        context.output.note("all your jobs have ended");
    }
    let cancel = |name: &String| {
        let job = client.cancel_job(name)?;
        context.output.done(format!("job {name} is {}", job.status), &job_json(&job));
        Ok(())
    };
    names.iter().map(cancel).fold(Ok(()), Result::and)
}

/// A job such as `sweep/0` ends with the job that it is a part of.
fn own_open_jobs(client: &Client) -> Result<Vec<String>> {
    let user = client.whoami()?.principal;
    let (jobs, _) = list::find(client, usize::MAX, |job| {
        job.principal == user && !job.phase.is_over() && !job.job_id.contains('/')
    })?;
    Ok(jobs.into_iter().map(|job| job.job_id).collect())
}
