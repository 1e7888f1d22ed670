//! Lets each card of a failed task do a little work, with `python/card_check.py`.

use std::process::Command;
use std::time::Duration;

use super::environment::{Variables, inherited};
use super::output::one_line;
use crate::config::WorkerConfig;
use crate::limits::GPU_PROBE_MS;
use crate::machine::probe;

const CODE: &str = include_str!("../../python/card_check.py");

pub(super) fn argv(config: &WorkerConfig) -> Vec<String> {
    [&config.python, "-IS", "-c", CODE].map(str::to_owned).into()
}

pub(super) fn variables(config: &WorkerConfig, gpu_ids: &[String]) -> Variables {
    let mut variables = inherited(&config.pass_env);
    variables.insert("CUDA_VISIBLE_DEVICES".to_owned(), gpu_ids.join(","));
    variables
}

/// Returns what has failed. A check that can't run or doesn't end proves nothing.
pub(super) fn run(command: Command) -> Option<String> {
    let (sender, answer) = crossbeam::channel::bounded(1);
    // A process that hangs in the driver can outlive SIGKILL.
    let check = move || sender.send(probe::output_of(command, GPU_PROBE_MS));
    std::thread::Builder::new().name("card-check".to_owned()).spawn(check).ok()?;
    let printed = answer.recv_timeout(Duration::from_millis(GPU_PROBE_MS)).ok()?.ok()?;
    printed.lines().next().map(one_line)
}
