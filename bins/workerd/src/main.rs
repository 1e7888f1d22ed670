//! workerd, a worker node. This file reads the settings, starts the worker and handles signals. The
//! worker starts each task as `workerd run-task`.

mod http;
mod lighthouse;
mod run_task;
mod settings;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use raftgrid_config::program::{Invocation, arguments, checked, failed, open, wrong_usage};
use raftgrid_config::{Program, origin, paths};
use raftgrid_crashpoint::{Owner, arm_from_environment};
use raftgrid_gossip::{Gossip, Role};
use raftgrid_http::{Site, Systemd};
use raftgrid_worker::settings::WorkerSettings;
use raftgrid_worker::{WorkerConfig, WorkerEnd, look_at_gpus, look_at_python, watch_notices};
use raftgrid_worker_rpc::{Access, AccessOptions, DrainTriggers, Hints, check_worker, run_worker};
use signal_hook::consts::{SIGINT, SIGTERM};
use slog::{Logger, info};

use http::WorkerSite;
use settings::{Settings, access_options, gossip_config, worker_config};

const NAME: &str = WorkerSettings::NAME;
/// How often the main thread checks for signals while gossip looks for a replica.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The exit status after a notice. SkyPilot takes 0 for a job that needs no other machine.
const NOTICE_STATUS: u8 = 75;

fn main() -> ExitCode {
    let arguments = arguments();
    match arguments.first().map(String::as_str) {
        Some(run_task::COMMAND) => {
            return ExitCode::from(u8::try_from(run_task::run(&arguments[1..])).unwrap_or(u8::MAX));
        }
        Some(lighthouse::COMMAND) => return lighthouse::run(&arguments[1..]),
        _ => {}
    }
    let Invocation { settings, only_check, .. } = match open::<WorkerSettings>(&arguments) {
        Ok(invocation) => invocation,
        Err(status) => return status,
    };
    let shim = std::env::current_exe()
        .unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into());
    let config = match worker_config(&settings, shim) {
        Ok(config) => config,
        Err(error) => return wrong_usage(NAME, error),
    };
    if let Err(error) = arm_from_environment(Owner::Workerd) {
        return wrong_usage(NAME, error);
    }
    if only_check {
        return checked(NAME, check(&settings, config));
    }
    run(&settings, config).unwrap_or_else(|error| failed(NAME, error))
}

/// `--check-config`: the checks of a start that only read. They also work beside a running worker.
fn check(settings: &Settings, mut config: WorkerConfig) -> Result<()> {
    paths::check_file(origin!(settings.log.log))?;
    let logger = raftgrid_telemetry::silent();
    if let Some(gossip) =
        gossip_config(settings, &Access::read(&config, &access_options(settings), &logger)?)
    {
        gossip.check()?;
    }
    probe_python(settings, &mut config, &logger)?;
    check_worker(&config)?;
    Ok(paths::check_directory(origin!(settings.dir))?)
}

fn probe_python(settings: &Settings, config: &mut WorkerConfig, logger: &Logger) -> Result<()> {
    let chosen = origin!(settings.python).is_given().then_some("--python");
    look_at_python(config, chosen, logger).map_err(anyhow::Error::msg)
}

/// Returns the client addresses of the replicas that gossip has found.
fn hints(gossip: &Gossip) -> Hints {
    let directory = gossip.directory();
    Arc::new(move || -> Vec<String> {
        directory.replicas().into_iter().map(|it| it.client_address).collect()
    })
}

fn run(settings: &Settings, mut config: WorkerConfig) -> Result<ExitCode> {
    let logger = settings.log.open()?;
    let options = access_options(settings);
    // This can wait for standard input, so it comes while a signal still ends the process.
    let mut access = Access::read(&config, &options, &logger)?;
    // The first signal drains the worker. The second ends this process at once, and its tasks with
    // it.
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, asked.clone())
            .context("failed to watch for signals")?;
        signal_hook::flag::register(signal, asked.clone())
            .context("failed to watch for signals")?;
    }
    let mut systemd = Systemd::from_environment().context("failed to use NOTIFY_SOCKET")?;
    probe_python(settings, &mut config, &logger)?;
    // A wrong address must end the process before it has taken tasks.
    let site = Arc::new(WorkerSite::default());
    let required = origin!(settings.http_addr).is_given();
    let server = settings
        .http_addr
        .0
        .as_ref()
        .map(|address| http::open(&address.to_string(), required, &site, &logger));
    let _server = server.transpose()?;
    look_at_gpus(&mut config, &logger)?;
    watch_notices(&mut config, &logger)?;
    let notices = config.notices.clone();
    let gossip = gossip_config(settings, &access)
        .map(|it| Gossip::start(&it, Role::Worker, &site.registry, &logger));
    let gossip = gossip.transpose()?;
    if let Some(hints) = gossip.as_ref().map(hints) {
        // The default endpoint could belong to another cluster.
        if access.has_default_endpoints() {
            info!(logger, "waiting until gossip finds a replica");
            let mut endpoints = hints();
            while endpoints.is_empty() {
                if asked.load(Ordering::SeqCst) {
                    return Ok(ExitCode::SUCCESS);
                }
                systemd.report(site.healthy());
                std::thread::sleep(POLL_INTERVAL);
                endpoints = hints();
            }
            access = Access::read(&config, &AccessOptions { endpoints, ..options }, &logger)?;
        }
        access = access.with_hints(hints);
    }
    if settings.drain_wait.0 == 0 {
        config.is_signalled = asked.clone();
    }
    let handle = run_worker(config, access, &logger)?;
    site.on_started(handle.monitor());
    let notice_file = settings.notice_file.as_deref();
    let triggers = DrainTriggers { asked: &asked, wait: settings.drain_wait.into(), notice_file };
    match handle.supervise(&triggers, &logger, || systemd.report(site.healthy())) {
        WorkerEnd::Drained if notices.is_due() || notice_file.is_some_and(Path::exists) => {
            Ok(NOTICE_STATUS.into())
        }
        WorkerEnd::Drained => Ok(ExitCode::SUCCESS),
        WorkerEnd::Failed(reason) => Err(anyhow::anyhow!(reason)),
    }
}
