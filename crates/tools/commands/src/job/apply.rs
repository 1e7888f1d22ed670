//! `gridctl apply`: a job file as a job, or as a schedule if it says when to run.

use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use structopt::StructOpt;

use super::schedule;
use super::submit::{self, FileArgs};
use crate::context::Context;

#[derive(Clone, Debug, StructOpt)]
pub struct Apply {
    #[structopt(flatten)]
    pub file: FileArgs,
}

pub fn run(context: &Context, args: &Apply) -> Result<()> {
    exit_on_interrupt();
    let file = args.file.read()?;
    match file.schedule {
        Some(_) => schedule::put(context, file),
        None => submit::apply(context, file),
    }
}
