//! `gridctl logs`: follows the output of a job.

use raftgrid_client::Client;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use structopt::StructOpt;

use crate::context::Context;
use crate::job::{list, logs};

#[derive(Debug, StructOpt)]
pub struct Logs {
    /// Name of the job [default: your newest one]
    #[structopt(value_name = "JOB")]
    pub job: Option<String>,
    /// Continue until the job ends; this is the default without --tail
    #[structopt(short, long, conflicts_with = "no-follow")]
    pub follow: bool,
    /// Print only the output so far
    #[structopt(long)]
    pub no_follow: bool,
    #[structopt(flatten)]
    pub choice: logs::Choice,
}

pub fn run(context: &Context, args: Logs) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let name = args.job.map_or_else(|| newest_own_job(&client), Ok)?;
    let follow = args.follow || !(args.no_follow || args.choice.tail.is_some());
    logs::run(context, &client, &name, follow, args.choice)
}

fn newest_own_job(client: &Client) -> Result<String> {
    let user = client.whoami()?.principal;
    let (mut jobs, _) = list::find(client, 1, |job| job.principal == user)?;
    jobs.pop().map(|job| job.job_id).ok_or_else(|| Failure::new("you have no job", "gridctl ls"))
}
