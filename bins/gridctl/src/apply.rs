//! `gridctl apply`: a job file as a job, or as a schedule if it says when to run.

use raftgrid_local_cluster::failure::Result;
use raftgrid_local_cluster::interrupt::exit_on_interrupt;
use structopt::StructOpt;

use crate::context::Context;
use crate::job::submit::{self, FileArgs};
use crate::schedule;

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct Apply {
    #[structopt(flatten)]
    file: FileArgs,
}

pub(crate) fn run(context: &Context, args: &Apply) -> Result<()> {
    exit_on_interrupt();
    let file = args.file.read()?;
    match file.schedule {
        Some(_) => schedule::put(context, file),
        None => submit::apply(context, file),
    }
}
