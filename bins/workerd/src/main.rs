//! workerd, a worker node. This file reads the settings, starts the worker and handles signals. The
//! worker starts each task as `workerd run-task`.

mod gossip;
mod http;
mod lighthouse;
mod options;
mod run_task;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use raftgrid_config::logging::LogPlan;
use raftgrid_config::program::{checked, failed, open, wrong_usage, Program};
use raftgrid_config::{paths, Settings};
use raftgrid_crashpoint::{arm_from_environment, Owner};
use raftgrid_gossip::{Gossip, Role};
use raftgrid_http::{Site, Systemd};
use raftgrid_worker::{look_at_gpus, look_at_python, WorkerConfig, WorkerEnd};
use raftgrid_worker_rpc::{check_worker, run_worker, Access, AccessOptions};
use signal_hook::consts::{SIGINT, SIGTERM};
use slog::{info, Logger};

use http::{HttpPlan, WorkerSite};
use options::{worker_config, Options};

/// How often the main thread checks for signals, the notice file and the worker's end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    if words.get(1).is_some_and(|word| word == run_task::COMMAND) {
        return ExitCode::from(u8::try_from(run_task::run(&words[2..])).unwrap_or(u8::MAX));
    }
    if words.get(1).is_some_and(|word| word == lighthouse::COMMAND) {
        return lighthouse::run(&words[2..]);
    }
    let (options, settings) = match open::<Options>() {
        Ok(opened) => opened,
        Err(status) => return status,
    };
    let shim = std::env::current_exe().unwrap_or_else(|_| words[0].clone().into());
    let planned = LogPlan::from_settings(&settings).and_then(|log| {
        settings.duration_ms("drain_wait")?;
        Ok((log, http::plan(&settings)?, worker_config(&settings, shim)?))
    });
    let (log, port, (config, access)) = match planned {
        Ok(parts) => parts,
        Err(error) => return wrong_usage(Options::NAME, error),
    };
    if let Err(error) = arm_from_environment(Owner::Workerd) {
        return wrong_usage(Options::NAME, error);
    }
    if options.check_config {
        return checked(Options::NAME, check(&settings, config, &access));
    }
    match run(&settings, &log, &port, config, &access) {
        Ok(()) => ExitCode::SUCCESS,
        // One line with all causes.
        Err(error) => failed(Options::NAME, format!("{error:#}")),
    }
}

/// `--check-config`: the checks of a start that only read. They also work beside a running worker.
fn check(settings: &Settings, mut config: WorkerConfig, access: &AccessOptions) -> Result<()> {
    paths::check_file(settings, "log")?;
    let logger = raftgrid_telemetry::silent();
    if let Some(plan) = gossip::plan(settings, &Access::read(&config, access, &logger)?) {
        plan.check()?;
    }
    probe_python(settings, &mut config, &logger)?;
    check_worker(&config)?;
    Ok(paths::check_directory(settings, "dir")?)
}

fn probe_python(settings: &Settings, config: &mut WorkerConfig, logger: &Logger) -> Result<()> {
    let chosen = settings.given("python").then_some("--python");
    look_at_python(config, chosen, logger).map_err(anyhow::Error::msg)
}

fn run(
    settings: &Settings,
    log: &LogPlan,
    port: &HttpPlan,
    mut config: WorkerConfig,
    options: &AccessOptions,
) -> Result<()> {
    let logger = log.open()?;
    // This can wait for standard input, so it comes while a signal still ends the process.
    let mut access = Access::read(&config, options, &logger)?;
    // The first signal drains the worker. The second ends this process at once, and its tasks with
    // it.
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, asked.clone())
            .context("failed to watch for signals")?;
        signal_hook::flag::register(signal, asked.clone()).context("failed to watch for signals")?;
    }
    let mut systemd = Systemd::from_environment().context("failed to use NOTIFY_SOCKET")?;
    probe_python(settings, &mut config, &logger)?;
    // A wrong address must end the process before it has taken tasks.
    let site = Arc::new(WorkerSite::default());
    let _server = http::open(port, &site, &logger)?;
    look_at_gpus(&mut config, &logger);
    let drain_wait_ms = settings.duration_ms("drain_wait")?.unwrap_or(0);
    let notice = settings.get("notice_file").filter(|path| !path.is_empty()).map(PathBuf::from);
    let gossip =
        gossip::plan(settings, &access).map(|plan| Gossip::start(&plan, Role::Worker, &site.registry, &logger));
    let gossip = gossip.transpose()?;
    if let Some(hints) = gossip.as_ref().map(gossip::hints) {
        // The default endpoint could belong to another cluster.
        if access.has_default_endpoints() {
            info!(logger, "waiting until gossip finds a replica");
            let mut endpoints = hints();
            while endpoints.is_empty() {
                if asked.load(Ordering::SeqCst) {
                    return Ok(());
                }
                systemd.report(site.healthy());
                std::thread::sleep(POLL_INTERVAL);
                endpoints = hints();
            }
            access = Access::read(&config, &AccessOptions { endpoints, ..options.clone() }, &logger)?;
        }
        access = access.with_hints(hints);
    }
    let handle = run_worker(config, access, &logger)?;
    site.on_started(handle.monitor());
    let (mut leaving, mut draining) = (false, false);
    while !handle.is_finished() {
        systemd.report(site.healthy());
        let noticed = notice.as_ref().is_some_and(|path| path.exists());
        if noticed && !draining {
            // The machine is about to disappear, so don't wait for tasks.
            draining = true;
            info!(logger, "draining"; "by_notice" => true);
            handle.drain();
        }
        if asked.load(Ordering::SeqCst) && !leaving && !draining {
            leaving = true;
            info!(logger, "draining"; "wait_ms" => drain_wait_ms);
            handle.leave(Duration::from_millis(drain_wait_ms));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    match handle.join() {
        WorkerEnd::Drained => Ok(()),
        WorkerEnd::Failed(reason) => Err(anyhow::anyhow!(reason)),
    }
}
