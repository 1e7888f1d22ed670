//! A control-plane replica.

mod access;
mod check;
mod fence;
mod forwarding;
mod gossip;
mod http;
mod jwt;
mod mirror;
mod start;
mod tls;
mod worker;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow};
use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use raftgrid_config::Program;
use raftgrid_config::program::{Invocation, arguments, checked, failed, open, wrong_usage};
use raftgrid_config::shared::LogSettings;
use raftgrid_crashpoint::{Owner, arm_from_environment};
use raftgrid_http::Systemd;
use raftgrid_replica_settings::{ControldSettings, EmbeddedWorker, StartupConfig};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use slog::{Logger, info, warn};

const NAME: &str = ControldSettings::NAME;

/// RocksDB and gRPC use it too. With many small commands, glibc's allocator takes a quarter of the
/// apply thread's time. mimalloc needs a third more memory.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let Invocation { settings, only_check, .. } = match open::<ControldSettings>(&arguments()) {
        Ok(invocation) => invocation,
        Err(status) => return status,
    };
    let configured = StartupConfig::new(&settings)
        .and_then(|config| Ok((EmbeddedWorker::new(&settings, &config)?, config)));
    let (worker, config) = match configured {
        Ok(configured) => configured,
        Err(error) => return wrong_usage(NAME, error),
    };
    if let Err(error) = arm_from_environment(Owner::Controld) {
        return wrong_usage(NAME, error);
    }
    if only_check {
        return checked(NAME, check::check(&settings, &config, worker));
    }
    match run(&settings.log, config, worker) {
        // Exit without running the destructors of the C++ libraries. A pool thread that is still
        // inside one of them would use a destroyed mutex ("pthread lock: Invalid argument",
        // SIGABRT). All durable data has been synced already.
        Ok(()) => signal_hook::low_level::exit(0),
        Err(error) => failed(NAME, error),
    }
}

fn run(log: &LogSettings, config: StartupConfig, worker: Option<EmbeddedWorker>) -> Result<()> {
    let logger = log.open()?;
    abort_on_panic(&logger);
    raise_descriptor_limit(&logger);
    let mut systemd = Systemd::from_environment().context("failed to use NOTIFY_SOCKET")?;
    let (shutdown, ended) = bounded(1);
    on_signals(shutdown.clone())?;
    // Check the worker before the ports open, so that a worker that cannot run is reported at once.
    let worker = worker.map(|worker| worker::probe(worker, &logger)).transpose()?;
    let running = start::start(config, &logger, shutdown)?;
    STARTED.store(true, Ordering::SeqCst);
    let worker = worker.map(|worker| worker::start(worker, &logger)).transpose()?;
    // The signal thread keeps the sender alive.
    let failure = loop {
        systemd.report(running.healthy());
        match ended.recv_timeout(Systemd::INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            received => break received.ok().flatten(),
        }
    };
    info!(logger, "stopping");
    if let Some(worker) = worker {
        worker.drain();
        worker.join();
    }
    running.stop();
    failure.map_or(Ok(()), |cause| Err(anyhow!(cause)))
}

/// Raises the limit for open files to the highest value that is allowed. Connections and the files
/// of RocksDB can exceed the usual 1,024, and RocksDB ends the process then.
fn raise_descriptor_limit(logger: &Logger) {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        warn!(
            logger,
            "failed to raise the limit for open files";
            "limit" => ?limit.current,
            "error" => %error
        );
    }
}

/// Makes a panic abort the whole process, since a replica with a missing thread only gets in the
/// way. This is as safe as a power failure: the log is synced before anything is acknowledged.
///
/// A panic over the bytes of a user is an exception. It fails only that call, upload or job.
fn abort_on_panic(logger: &Logger) {
    let logger = logger.clone();
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if raftgrid_base::panics::is_contained() {
            slog::error!(logger, "a call, an upload or a sum panicked"; "panic" => %panic);
            return;
        }
        slog::crit!(
            logger,
            "a thread panicked, the process ends";
            "panic" => raftgrid_replica::describe_panic(panic)
        );
        default(panic);
        std::process::abort();
    }));
}

/// Asks the main thread to end the process, with the cause if the replica can't go on.
type Shutdown = Sender<Option<String>>;

/// Whether the ports are open.
static STARTED: AtomicBool = AtomicBool::new(false);

fn on_signals(shutdown: Shutdown) -> Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM]).context("failed to watch for signals")?;
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            for _ in signals.forever() {
                // The start can wait for other replicas. Ending it is as safe as a crash.
                if !STARTED.load(Ordering::SeqCst) {
                    signal_hook::low_level::exit(0);
                }
                // One request to stop is enough. The channel may be full.
                let _ = shutdown.try_send(None);
            }
        })
        .context("failed to start a thread")?;
    Ok(())
}
