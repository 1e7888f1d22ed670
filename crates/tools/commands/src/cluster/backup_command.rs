//! `gridctl cluster backup`: makes one backup, or starts a schedule.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use age::x25519::Recipient;
use raftgrid_config::duration;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use rustix::fs::Mode;
use structopt::StructOpt;

use super::backup::{beside, make, report, write_failed};
use super::backup_keys;
use super::backup_schedule::Schedule;
use super::scratch::Scratch;
use crate::context::Context;

#[derive(Debug, StructOpt)]
pub struct Backup {
    /// Directory to create, or a file that ends in .tar or .age
    #[structopt(parse(from_os_str), value_name = "PATH")]
    pub target: PathBuf,
    /// Encrypt for this public key, age1…; can be repeated
    #[structopt(long, number_of_values = 1, value_name = "KEY")]
    pub recipient: Vec<String>,
    /// Keep running, and add a verified backup to the directory PATH this often
    #[structopt(long, requires = "keep", parse(try_from_str = duration::parse), value_name = "TIME")]
    pub every: Option<Duration>,
    /// With --every: delete all backups but the newest N
    #[structopt(long, requires = "every", value_name = "N")]
    pub keep: Option<usize>,
    /// With --every: write the time of the last backup here, for Prometheus
    #[structopt(long, requires = "every", parse(from_os_str), value_name = "FILE")]
    pub metrics_file: Option<PathBuf>,
}

pub fn run(context: &Context, command: &Backup) -> Result<()> {
    // Only this user may read the models, keys and environments of tasks in it.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let recipients = backup_keys::recipients(&command.recipient)?;
    let Some(every) = command.every else { return once(context, &command.target, &recipients) };
    let Some(keep) = command.keep.and_then(NonZeroUsize::new).filter(|_| !every.is_zero()) else {
        return Err(Failure::usage("--every and --keep must be more than 0", "--every 6h --keep 28"));
    };
    let metrics_file = command.metrics_file.as_deref();
    Schedule { folder: &command.target, every, keep, recipients: &recipients, metrics_file }.run(context)
}

fn once(context: &Context, target: &Path, recipients: &[Recipient]) -> Result<()> {
    let ends_in = |wanted: &str| target.extension().is_some_and(|ending| ending == wanted);
    let encrypted = !recipients.is_empty();
    if ends_in("age") != encrypted {
        let cause = "an encrypted backup needs both --recipient and a name that ends in .age";
        return Err(Failure::usage(cause, "gridctl cluster backup NAME.tar.age --recipient KEY"));
    }
    let as_file = encrypted || ends_in("tar");
    if fs::symlink_metadata(target).is_ok_and(|about| as_file || !about.is_dir() || !is_empty(target)) {
        return Err(Failure::new(format!("{} exists already", target.display()), "another name"));
    }
    // The plain text of an encrypted backup stays away from the target's directory.
    let scratch = encrypted.then(Scratch::new).transpose()?;
    let folder = match &scratch {
        Some(scratch) => scratch.path().join("backup"),
        None => {
            exit_on_interrupt();
            if as_file {
                beside(target, ".d")
            } else {
                target.to_path_buf()
            }
        }
    };
    let made = make(context, &context.client()?, &folder)?;
    if as_file {
        let part = beside(target, ".part");
        let file = raftgrid_backup::pack(&folder, &part, recipients).map_err(|error| write_failed(&part, &error))?;
        // The folder is the only copy until the new name is durable.
        raftgrid_durable::persist(&file, &part, target).map_err(|error| write_failed(target, &error))?;
        fs::remove_dir_all(&folder).map_err(|error| write_failed(&folder, &error))?;
    }
    report(context, target, &made);
    Ok(())
}

fn is_empty(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none())
}
