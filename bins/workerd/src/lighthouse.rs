//! `workerd lighthouse`: an endpoint for torchft. It is no worker, and has no directory.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{ensure, Context, Result};
use raftgrid_client::{AccessFile, ClientConfig};
use raftgrid_config::duration::parse_ms;
use raftgrid_config::program::{failed, wrong_usage};
use raftgrid_config::usage::{parse, Parsed};
use raftgrid_proto::v1::QuorumSettings;
use raftgrid_rpc::channel::is_loopback;
use raftgrid_telemetry::Format;
use raftgrid_torchft_lighthouse::{Endpoint, EndpointConfig};
use rustix::process::{kill_process, Pid, Signal};
use signal_hook::consts::{SIGINT, SIGTERM};
use structopt::StructOpt;

pub(crate) const COMMAND: &str = "lighthouse";
const NAME: &str = "workerd lighthouse";
/// How often the main thread checks for signals and the end of the command.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves the lighthouse of a torchft job on this machine. Calls continue when the leader fails.
#[derive(Debug, StructOpt)]
#[structopt(name = "workerd lighthouse", rename_all = "kebab-case")]
struct Options {
    /// Name of the job. Endpoints with the same name form quorums together.
    #[structopt(long, value_name = "NAME")]
    name: String,
    /// host:port for torchft. Default: 127.0.0.1:29510, or a free port if there is a command.
    #[structopt(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Allow a --listen that other machines can reach. The port has no TLS and no tokens.
    #[structopt(long)]
    insecure: bool,
    /// Replica groups that a quorum needs.
    #[structopt(long, value_name = "N", default_value = "1")]
    min_replicas: u32,
    /// How long a quorum waits for replica groups that are alive but late.
    #[structopt(long, value_name = "TIME", default_value = "60s", parse(try_from_str = parse_ms))]
    join_timeout: u64,
    /// How long a replica group counts as alive after its last heartbeat.
    #[structopt(long, value_name = "TIME", default_value = "5s", parse(try_from_str = parse_ms))]
    heartbeat_timeout: u64,
    /// Addresses of the control plane's replicas, separated by commas. Default: RAFTGRID_ENDPOINTS,
    /// else those of the access file, else 127.0.0.1:40051.
    #[structopt(long, value_name = "LIST")]
    endpoints: Option<String>,
    /// Access file of a submitter or a task. Default: RAFTGRID_ACCESS.
    #[structopt(long, value_name = "FILE")]
    access: Option<String>,
    /// Run this command with TORCHFT_LIGHTHOUSE set, and exit with its status.
    #[structopt(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// `arguments` are the words after `lighthouse`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let words: Vec<String> = std::iter::once(NAME.to_owned()).chain(arguments.iter().cloned()).collect();
    let options = match parse::<Options>(NAME, &words) {
        Ok(Parsed::Run(options)) => *options,
        Ok(Parsed::Text(text)) => {
            println!("{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => return wrong_usage(NAME, error),
    };
    match endpoint_config(&options) {
        Ok(config) => serve(config, &options.command).unwrap_or_else(|error| failed(NAME, format!("{error:#}"))),
        Err(error) => wrong_usage(NAME, format!("{error:#}")),
    }
}

fn endpoint_config(options: &Options) -> Result<EndpointConfig> {
    let default = if options.command.is_empty() { "127.0.0.1:29510" } else { "127.0.0.1:0" };
    let listen = options.listen.clone().unwrap_or_else(|| default.to_owned());
    let has_port = listen.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    ensure!(has_port, "--listen {listen} is not HOST:PORT; try {default}");
    ensure!(
        options.insecure || is_loopback(&listen),
        "--listen {listen} is not on loopback, and the port has no access control; use 127.0.0.1, or add --insecure"
    );
    let given = |flag: &Option<String>, variable: &str| {
        flag.clone().or_else(|| std::env::var(variable).ok()).filter(|value| !value.is_empty())
    };
    let mut client = match given(&options.access, "RAFTGRID_ACCESS") {
        Some(path) => AccessFile::read(&PathBuf::from(path))?.client_config()?,
        None => ClientConfig::new(["127.0.0.1:40051"]),
    };
    if let Some(list) = given(&options.endpoints, "RAFTGRID_ENDPOINTS") {
        client.endpoints = list.split(',').map(str::to_owned).collect();
    }
    client.check_endpoints()?;
    let settings = QuorumSettings {
        min_members: options.min_replicas,
        join_timeout_ms: options.join_timeout,
        heartbeat_timeout_ms: options.heartbeat_timeout,
        ..QuorumSettings::default()
    };
    let config = EndpointConfig { name: options.name.clone(), listen, settings, client };
    config.check().map_err(anyhow::Error::msg)?;
    Ok(config)
}

fn serve(config: EndpointConfig, command: &[String]) -> Result<ExitCode> {
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, asked.clone()).context("failed to watch for signals")?;
    }
    raftgrid_rpc::core_log::silence();
    let endpoint = Endpoint::start(config, &raftgrid_telemetry::logger(slog::Level::Info, Format::Compact))?;
    let Some((program, arguments)) = command.split_first() else {
        println!("TORCHFT_LIGHTHOUSE={}", endpoint.url);
        while !asked.load(Ordering::SeqCst) {
            std::thread::sleep(POLL_INTERVAL);
        }
        return Ok(ExitCode::SUCCESS);
    };
    let started = Command::new(program).args(arguments).env("TORCHFT_LIGHTHOUSE", &endpoint.url).spawn();
    let mut child = started.with_context(|| format!("failed to start {program}"))?;
    loop {
        if let Some(status) = child.try_wait()? {
            // As in a shell, a signal becomes 128 plus its number.
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            return Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from));
        }
        // The command may need further quorums while it stops, so the endpoint stays.
        if asked.swap(false, Ordering::SeqCst) {
            let _ = kill_process(Pid::from_child(&child), Signal::TERM);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
