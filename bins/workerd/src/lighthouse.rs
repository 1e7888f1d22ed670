//! `workerd lighthouse`: an endpoint for torchft. It is no worker, and has no directory.

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use raftgrid_client::{AccessFile, ClientConfig};
use raftgrid_config::program::{Invocation, checked, failed, open, wrong_usage};
use raftgrid_config::values::{HostPort, Millis};
use raftgrid_config::{Program, Settings, origin};
use raftgrid_proto::v1::QuorumSettings;
use raftgrid_telemetry::Format;
use raftgrid_torchft_lighthouse::{Endpoint, EndpointConfig, run_command};
use signal_hook::consts::{SIGINT, SIGTERM};
use structopt::StructOpt;

pub(crate) const COMMAND: &str = "lighthouse";
const NAME: &str = LighthouseSettings::NAME;
/// How often the main thread checks for signals.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Program for LighthouseSettings {
    const NAME: &'static str = "workerd lighthouse";
    const ABOUT: &'static str = "Serves the lighthouse of a torchft job on this machine. Calls \
        continue when the leader fails.";
    const COMMAND: Option<&'static str> =
        Some("Run this command with TORCHFT_LIGHTHOUSE set, and exit with its status");
}

#[derive(Debug, StructOpt)]
struct LighthouseSettings {
    /// Name of the lighthouse; use one for each job. Endpoints with the same name form quorums
    /// together.
    #[structopt(long, value_name = "NAME")]
    name: String,
    /// Where torchft connects. Default: `127.0.0.1:29510`; a free port with a command.
    #[structopt(long, value_name = "ADDRESS")]
    listen: Option<HostPort>,
    /// Allow an address other than loopback. The port has no TLS and no tokens.
    #[structopt(long)]
    insecure: bool,
    /// Members (torchft's replica groups) that a quorum needs.
    #[structopt(long, value_name = "N", default_value = "1")]
    min_replicas: u32,
    /// How long a quorum waits for members that are alive but late.
    #[structopt(long, value_name = "TIME", default_value = "60s")]
    join_timeout: Millis,
    /// How long a member is alive after a heartbeat; at least `500ms`.
    #[structopt(long, value_name = "TIME", default_value = "5s")]
    heartbeat_timeout: Millis,
    /// Client addresses of the replicas, separated by commas. Default: those of the access file,
    /// else `127.0.0.1:40051`.
    #[structopt(long, value_name = "LIST")]
    endpoints: Vec<String>,
    /// [Access file](access.md) of a submitter or a task.
    #[structopt(long, value_name = "FILE")]
    access: Option<PathBuf>,
}

/// `arguments` are the words after `lighthouse`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let Invocation { settings, only_check, command } = match open(arguments) {
        Ok(invocation) => invocation,
        Err(status) => return status,
    };
    match endpoint_config(&settings, !command.is_empty()) {
        result if only_check => checked(NAME, result.map(drop)),
        Ok(config) => serve(config, &command).unwrap_or_else(|error| failed(NAME, error)),
        Err(error) => wrong_usage(NAME, error),
    }
}

fn endpoint_config(
    settings: &Settings<LighthouseSettings>,
    has_command: bool,
) -> Result<EndpointConfig> {
    let default =
        || HostPort { host: "127.0.0.1".to_owned(), port: if has_command { 0 } else { 29_510 } };
    let listen = settings.listen.clone().unwrap_or_else(default);
    if !settings.insecure && !listen.is_loopback() {
        let cause = "it is not on loopback, and the port has no access control; use 127.0.0.1, \
                     or add --insecure";
        return Err(origin!(settings.listen).invalid(cause).into());
    }
    let mut client = match &settings.access {
        Some(path) => AccessFile::read(path)?.client_config()?,
        None => ClientConfig::new(["127.0.0.1:40051"]),
    };
    if !settings.endpoints.is_empty() {
        client.endpoints.clone_from(&settings.endpoints);
    }
    client.check_endpoints()?;
    let quorum = QuorumSettings {
        min_members: settings.min_replicas,
        join_timeout_ms: settings.join_timeout.0,
        heartbeat_timeout_ms: settings.heartbeat_timeout.0,
        ..QuorumSettings::default()
    };
    let config = EndpointConfig {
        name: settings.name.clone(),
        listen: listen.to_string(),
        settings: quorum,
        client,
    };
    config.check().map_err(anyhow::Error::msg)?;
    Ok(config)
}

fn serve(config: EndpointConfig, command: &[String]) -> Result<ExitCode> {
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, asked.clone())
            .context("failed to watch for signals")?;
    }
    raftgrid_rpc::core_log::silence();
    let endpoint =
        Endpoint::start(config, &raftgrid_telemetry::logger(slog::Level::Info, Format::Compact))?;
    let Some((program, arguments)) = command.split_first() else {
        println!("TORCHFT_LIGHTHOUSE={}", endpoint.url);
        while !asked.load(Ordering::SeqCst) {
            std::thread::sleep(POLL_INTERVAL);
        }
        return Ok(ExitCode::SUCCESS);
    };
    let status = run_command(Command::new(program).args(arguments), &endpoint.url, &asked);
    Ok(status.with_context(|| format!("failed to start {program}"))?.into())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raftgrid_config::{generated_docs, reference_table};

    #[test]
    fn the_reference_is_current() {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/lighthouse.md");
        generated_docs::check(
            &page,
            "flags",
            &reference_table::<super::LighthouseSettings>(|_| true),
        );
    }
}
