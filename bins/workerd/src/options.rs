//! Command line flags and keys of the settings file.

use std::path::{Path, PathBuf};

use anyhow::Result;
use raftgrid_config::program::Program;
use raftgrid_config::{size, Key, Settings, SettingsError};
use raftgrid_worker::machine::gpus::{simulated, Gpu};
use raftgrid_worker::{TaskUser, WorkerConfig};
use raftgrid_worker_rpc::AccessOptions;
use serde::Serialize;
use structopt::StructOpt;

/// A raftgrid worker node: registers with the control plane and runs tasks. For torchft jobs, see
/// `workerd lighthouse`.
#[derive(Debug, Serialize, StructOpt)]
#[structopt(name = "workerd", rename_all = "kebab-case", setting = structopt::clap::AppSettings::AllArgsOverrideSelf)]
pub(crate) struct Options {
    /// Settings file (TOML, or JSON if the name ends so). The environment (RAFTGRID_…) and flags
    /// override it.
    #[structopt(long, value_name = "FILE")]
    #[serde(skip)]
    config: Option<PathBuf>,
    /// Print every setting with its source, then exit.
    #[structopt(long)]
    #[serde(skip)]
    print_config: bool,
    /// Check the settings and the files that they name, then exit. Changes nothing.
    #[structopt(long, conflicts_with = "print-config")]
    #[serde(skip)]
    pub check_config: bool,
    /// Name of this worker, unique in the cluster. Default: the name with which it joined, else the
    /// host name.
    #[structopt(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Addresses of the control plane's replicas (host:port), separated by commas.
    #[structopt(long, value_name = "LIST")]
    endpoints: Option<String>,
    /// File from `gridctl node invite`, or - for standard input. Only the first start needs it.
    #[structopt(long, value_name = "FILE")]
    join: Option<String>,
    /// Finds the replicas by gossip. Addresses (host:port) of replicas or workers that gossip,
    /// separated by commas.
    #[structopt(long, value_name = "LIST")]
    gossip_seeds: Option<String>,
    /// host:port of the UDP port for gossip. Default: a free port on the interface that leads to the
    /// seeds.
    #[structopt(long, value_name = "ADDR")]
    gossip_addr: Option<String>,
    /// File with the secret of all members of the gossip. Addresses other than loopback need it.
    #[structopt(long, value_name = "FILE")]
    gossip_key_file: Option<String>,
    /// Name of the cluster, for gossip. Default: the name in the join file, else raftgrid.
    #[structopt(long, value_name = "NAME")]
    cluster_name: Option<String>,
    /// Run tasks as this user, a name or a number. Needs root. Default: the user of workerd.
    #[structopt(long, value_name = "USER")]
    task_user: Option<String>,
    /// Directory of this worker. Each worker needs its own.
    #[structopt(long, value_name = "DIR")]
    dir: Option<String>,
    /// Number of tasks to run at once; 0 means one per core.
    #[structopt(long, value_name = "N")]
    slots: Option<String>,
    /// Python interpreter for tasks.
    #[structopt(long, value_name = "FILE")]
    python: Option<String>,
    /// Folders to add to the PYTHONPATH of tasks, after their bundle (for example ml-code/src).
    #[structopt(long, value_name = "PATH")]
    python_path: Option<String>,
    /// Simulated GPUs for tests: N, N:MODEL or N:MODEL:MEMORY, for example 4:H100:80GiB. Default:
    /// the GPUs that nvidia-smi reports.
    #[structopt(long, value_name = "GPUS")]
    gpus_simulated: Option<String>,
    /// Folder for the virtual environments of jobs. Workers of one machine may share it. Default: a
    /// folder in --dir.
    #[structopt(long, value_name = "DIR")]
    venvs: Option<String>,
    /// How long running tasks may continue after SIGTERM, for example 10m. With 0s they are stopped
    /// at once and returned to the scheduler.
    #[structopt(long, value_name = "TIME")]
    drain_wait: Option<String>,
    /// Drain the worker when this file appears. For machines that announce their end, such as spot
    /// instances.
    #[structopt(long, value_name = "FILE")]
    notice_file: Option<String>,
    /// Cloud provider of this machine, for placement constraints.
    #[structopt(long, value_name = "NAME")]
    cloud_provider: Option<String>,
    /// Region of this machine, for placement constraints.
    #[structopt(long, value_name = "NAME")]
    region: Option<String>,
    /// Label KEY=VALUE for placement constraints. Can be repeated.
    #[structopt(long, value_name = "K=V", number_of_values = 1)]
    #[serde(rename = "labels")]
    label: Vec<String>,
    /// Credentials of this worker that tasks inherit, for example AWS_ACCESS_KEY_ID. Separated by
    /// commas. Default: none.
    #[structopt(long, value_name = "NAMES")]
    pass_env: Option<String>,
    /// Timeouts of polls, stops and transfers: local, lan or wan.
    #[structopt(long, value_name = "NAME")]
    preset: Option<String>,
    /// Time between SIGTERM and SIGKILL when a task is cancelled or drained, for example 3s.
    /// Default: the preset's.
    #[structopt(long, value_name = "TIME")]
    stop_grace: Option<String>,
    /// host:port of /metrics, /healthz and /readyz, or "off". Default: 127.0.0.1:30052, or a free
    /// port if that one is in use.
    #[structopt(long, value_name = "ADDR")]
    http_addr: Option<String>,
    /// Log file. Default: stderr.
    #[structopt(long, value_name = "FILE")]
    log: Option<String>,
    /// Log level: trace, debug, info, warn or error.
    #[structopt(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Format of the log: compact, full or json.
    #[structopt(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Size at which the log file is rotated, for example 64MiB; 0 means never.
    #[structopt(long, value_name = "SIZE")]
    log_max_size: Option<String>,
    /// Number of rotated log files to keep.
    #[structopt(long, value_name = "N")]
    log_keep: Option<String>,
}

const fn key(name: &'static str, default: &'static str) -> Key {
    Key { name, default, aliases: &[] }
}

/// All keys of the settings file.
pub(crate) const KEYS: &[Key] = &[
    key("node_id", ""),
    key("endpoints", "127.0.0.1:40051"),
    key("join", ""),
    key("gossip_seeds", ""),
    key("gossip_addr", ""),
    key("gossip_key_file", ""),
    key("cluster_name", ""),
    key("task_user", ""),
    key("dir", ""),
    key("slots", "0"),
    key("python", "python3"),
    key("python_path", ""),
    key("gpus_simulated", ""),
    key("venvs", ""),
    key("drain_wait", "0s"),
    key("notice_file", ""),
    key("cloud_provider", ""),
    key("region", ""),
    key("labels", ""),
    key("pass_env", ""),
    key("preset", "lan"),
    key("stop_grace", ""),
    key("http_addr", "127.0.0.1:30052"),
    key("log", ""),
    key("log_level", "info"),
    key("log_format", "compact"),
    key("log_max_size", "64MiB"),
    key("log_keep", "4"),
];

impl Program for Options {
    const NAME: &'static str = "workerd";
    const KEYS: &'static [Key] = KEYS;

    fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    fn print_config(&self) -> bool {
        self.print_config
    }
}

/// Reads `N[:MODEL[:MEMORY]]`, as in `4:H100:80GiB`; 0 is none.
fn simulated_gpus(text: &str) -> Result<Vec<Gpu>, String> {
    let mut parts = text.splitn(3, ':');
    let count = parts.next().unwrap_or_default();
    let count = count.parse().map_err(|_| format!("`{count}` is not a number of GPUs"))?;
    let model = parts.next().filter(|model| !model.is_empty()).unwrap_or("simulated");
    let memory_bytes = parts.next().map_or(Ok(0), size::parse).map_err(|error| error.to_string())?;
    simulated(count, model, memory_bytes).map_err(|error| error.to_string())
}

/// What the settings mean: the worker's configuration, and how it reaches its cluster.
pub(crate) fn worker_config(
    settings: &Settings,
    shim: PathBuf,
) -> Result<(WorkerConfig, AccessOptions), SettingsError> {
    let text = |key: &str| settings.get(key).unwrap_or_default().to_owned();
    let node_id = match text("node_id") {
        name if name.is_empty() => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        name => name,
    };
    let dir: PathBuf = settings.need::<String>("dir", "dir")?.into();
    let mut config = WorkerConfig::new(node_id, dir, shim);
    if !config.preset(&text("preset")) {
        return Err(settings.bad("preset", "presets are local, lan and wan"));
    }
    config.slots = settings.parse("slots")?.unwrap_or(0);
    config.python = text("python");
    config.python_path = text("python_path");
    if !text("gpus_simulated").is_empty() {
        config.gpus = simulated_gpus(&text("gpus_simulated")).map_err(|why| settings.bad("gpus_simulated", why))?;
    }
    config.venvs = Some(text("venvs")).filter(|path| !path.is_empty()).map(PathBuf::from);
    config.pass_env = settings.list("pass_env").into_iter().map(str::to_owned).collect();
    config.cloud_provider = text("cloud_provider");
    config.region = text("region");
    if !text("stop_grace").is_empty() {
        config.stop_grace_ms = settings.duration_ms("stop_grace")?.unwrap_or(config.stop_grace_ms);
    }
    config.add_labels(&settings.pairs("labels")?);
    if !text("task_user").is_empty() {
        config.task_user = Some(TaskUser::find(&text("task_user")).map_err(|why| settings.bad("task_user", why))?);
    }
    let access = AccessOptions {
        endpoints: settings.list("endpoints").into_iter().map(str::to_owned).collect(),
        endpoints_given: settings.given("endpoints"),
        node_id_given: !text("node_id").is_empty(),
        join: Some(text("join")).filter(|path| !path.is_empty()).map(PathBuf::from),
    };
    Ok((config, access))
}

#[cfg(test)]
mod tests {
    use raftgrid_config::program::flags;

    use super::*;

    fn settings(args: &[&str]) -> Settings {
        let options = Options::from_iter_safe([&["workerd"], args].concat()).expect("valid flags");
        Settings::load(KEYS, None, "RAFTGRID_", std::iter::empty(), &flags(&options)).expect("valid settings")
    }

    #[test]
    fn flags_become_the_worker_s_configuration() {
        let args = ["--node-id", "w1", "--endpoints", "a:1, b:2", "--dir", "/d", "--slots", "3", "--preset", "local"];
        let args = [&args[..], &["--label", "zone=1", "--label", "disk=ssd", "--stop-grace", "250ms"]].concat();
        let args = [&args[..], &["--gpus-simulated", "2:H100:80GiB", "--pass-env", "A, B"]].concat();
        let (config, access) = worker_config(&settings(&args), "/shim".into()).expect("complete");
        assert_eq!((config.node_id.as_str(), config.slots, config.stop_grace_ms), ("w1", 3, 250));
        assert_eq!(access.endpoints, ["a:1", "b:2"]);
        assert_eq!((config.gpus.len(), config.pass_env.as_slice()), (2, &["A".to_owned(), "B".to_owned()][..]));
        assert_eq!(config.labels.len(), 2);
        assert_eq!(config.labels[1].get_value(), "ssd");
    }

    #[test]
    fn simulated_gpus_are_a_number_a_model_and_a_size() {
        let gpus = simulated_gpus("2:H100:80GiB").expect("well formed");
        assert_eq!((gpus.len(), gpus[1].index, gpus[1].model.as_str(), gpus[1].memory_bytes), (2, 1, "H100", 80 << 30));
        assert_eq!(simulated_gpus("0").expect("none"), []);
        assert_eq!(simulated_gpus("1").expect("one")[0].model, "simulated");
        for wrong in ["", "many", "2:H100:x", "5000", "1::99999999999999GiB"] {
            assert!(simulated_gpus(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_is_wrong_or_missing_is_named() {
        let failure = |args: &[&str]| worker_config(&settings(args), "/shim".into()).expect_err("wrong").to_string();
        assert!(failure(&[]).contains("--dir"));
        assert!(failure(&["--dir", "/d", "--preset", "x"]).contains("presets are local, lan and wan"));
        assert!(failure(&["--dir", "/d", "--slots", "many"]).contains("`slots` = `many`"));
        assert!(failure(&["--dir", "/d", "--label", "zone"]).contains("KEY=VALUE"));
        assert!(failure(&["--dir", "/d", "--gpus-simulated", "two"]).contains("`two` is not a number of GPUs"));
    }
}
