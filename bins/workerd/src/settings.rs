//! Every setting of `workerd`. `raftgrid_config` says how flags, keys, variables and the reference
//! follow from the fields.

use std::path::PathBuf;

use raftgrid_config::shared::{GossipSettings, LogSettings};
use raftgrid_config::values::{HostPortOrOff, Millis, Preset};
use raftgrid_config::{Program, SettingsError, origin};
use raftgrid_worker::WorkerConfig;
use raftgrid_worker::settings::{SimulatedGpus, WorkerSettings};
use raftgrid_worker_rpc::{Access, AccessOptions};
use structopt::StructOpt;

pub(crate) type Settings = raftgrid_config::Settings<WorkerdSettings>;

impl Program for WorkerdSettings {
    const NAME: &'static str = "workerd";
    const ABOUT: &'static str = "A raftgrid worker node: registers with the control plane and runs tasks. For torchft \
         jobs, see `workerd lighthouse`.";
    const OMITTED_PREFIX: &'static str = "worker_";
}

#[derive(Debug, StructOpt)]
pub(crate) struct WorkerdSettings {
    /// Directory for its data. Each worker needs its own.
    #[structopt(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Client addresses of the replicas, separated by commas. Default: those of the join file, else
    /// the stored ones, else `127.0.0.1:40051`.
    #[structopt(long, value_name = "LIST", default_value = "127.0.0.1:40051")]
    endpoints: Vec<String>,
    /// [Invitation](#joining-a-cluster) from `gridctl node invite`; `-` is standard input. Only the
    /// first start needs it.
    #[structopt(long, value_name = "FILE")]
    join: Option<PathBuf>,
    /// Name of the worker, unique in the cluster. Default: the stored name, else the host's.
    #[structopt(long, value_name = "NAME")]
    node_id: Option<String>,
    #[structopt(flatten)]
    gossip: GossipSettings,
    /// Name of the cluster, for gossip. Default: that of the join file, else `raftgrid`.
    #[structopt(long, value_name = "NAME")]
    cluster_name: Option<String>,
    #[structopt(flatten)]
    pub worker: WorkerSettings,
    /// GPUs that don't exist, for tests: `N`, `N:MODEL` or `N:MODEL:MEMORY`, as in `4:H100:80GiB`.
    /// Default: those that `nvidia-smi` shows.
    #[structopt(long, value_name = "GPUS")]
    gpus_simulated: Option<SimulatedGpus>,
    /// How long running tasks may continue after SIGTERM. Then they return to the queue.
    #[structopt(long, value_name = "TIME", default_value = "0s")]
    pub drain_wait: Millis,
    /// Drain as soon as this file exists, for spot and maintenance notices.
    #[structopt(long, value_name = "FILE")]
    pub notice_file: Option<PathBuf>,
    /// Metadata service of `--cloud-provider`, which announces the end of this machine.
    #[structopt(long, value_name = "URL", default_value = "http://169.254.169.254")]
    pub metadata_url: String,
    /// Exit after so long without a task. Default: never.
    #[structopt(long, value_name = "TIME")]
    exit_when_idle: Option<Millis>,
    /// [Timing](controld.md#timing-presets), the same as the replicas': `local`, `lan` or `wan`.
    #[structopt(long, value_name = "NAME", default_value = "lan")]
    preset: Preset,
    /// Where it serves [metrics and health checks](metrics.md#workers); `off` for none. Default:
    /// `127.0.0.1:30052`, else a free port.
    #[structopt(long, value_name = "ADDRESS", default_value = "127.0.0.1:30052")]
    pub http_addr: HostPortOrOff,
    #[structopt(flatten)]
    pub log: LogSettings,
}

/// `shim` is the path of this program.
pub(crate) fn worker_config(
    settings: &Settings,
    shim: PathBuf,
) -> Result<WorkerConfig, SettingsError> {
    let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
    let mut config =
        WorkerConfig::new(settings.node_id.clone().unwrap_or_else(host_name), &settings.dir, shim);
    config.gpus = settings.gpus_simulated.clone().unwrap_or_default().0;
    config.idle_exit_ms = settings.exit_when_idle.map(|Millis(ms)| ms);
    config.with_settings(&settings.part(&settings.worker), settings.preset)
}

pub(crate) fn access_options(settings: &Settings) -> AccessOptions {
    AccessOptions {
        endpoints: settings.endpoints.clone(),
        endpoints_given: origin!(settings.endpoints).is_given(),
        node_id_given: settings.node_id.is_some(),
        join: settings.join.clone(),
    }
}

/// Returns `None` if gossip is off.
pub(crate) fn gossip_config(
    settings: &Settings,
    access: &Access,
) -> Option<raftgrid_gossip::Config> {
    let cluster_name = settings.cluster_name.clone().or_else(|| access.cluster_name());
    settings.gossip.is_on().then(|| raftgrid_gossip::Config {
        listen: settings.gossip.gossip_addr.clone(),
        seeds: settings.gossip.gossip_seeds.clone(),
        key_file: settings.gossip.gossip_key_file.clone(),
        // The default of `controld`.
        cluster_name: cluster_name.unwrap_or_else(|| "raftgrid".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raftgrid_config::usage::Parsed;
    use raftgrid_config::{generated_docs, program, reference_table};

    use super::*;

    fn configured(line: &str) -> Result<(WorkerConfig, Settings), SettingsError> {
        let Parsed::Run(invocation) =
            program::parse(&line.split_whitespace().collect::<Vec<_>>(), [])?
        else {
            panic!("{line} prints a text")
        };
        Ok((worker_config(&invocation.settings, "/shim".into())?, invocation.settings))
    }

    #[test]
    fn the_reference_is_current() {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/workerd.md");
        generated_docs::check(&page, "flags", &reference_table::<WorkerdSettings>(|_| true));
    }

    #[test]
    fn flags_become_the_worker_s_configuration() {
        let line = "--node-id w1 --endpoints a:1,b:2 --dir /d --slots 3 --preset local --label \
                    zone=1 --label disk=ssd --stop-grace 250ms --gpus-simulated 2:H100:80GiB \
                    --pass-env A,B";
        let (config, settings) = configured(line).expect("complete");
        assert_eq!((config.node_id.as_str(), config.slots, config.stop_grace_ms), ("w1", 3, 250));
        assert_eq!(access_options(&settings).endpoints, ["a:1", "b:2"]);
        assert_eq!(
            (config.gpus.len(), config.pass_env.as_slice()),
            (2, &["A".to_owned(), "B".to_owned()][..])
        );
        assert_eq!(config.labels.len(), 2);
        assert_eq!(config.labels[1].get_value(), "ssd");
    }

    #[test]
    fn the_http_port_is_on_the_loopback_unless_it_is_moved_or_turned_off() {
        let port = |more: &str| {
            let (_, settings) = configured(&format!("--dir /d {more}")).expect("valid");
            settings
                .http_addr
                .0
                .as_ref()
                .map(|address| (address.to_string(), origin!(settings.http_addr).is_given()))
        };
        assert_eq!(port(""), Some(("127.0.0.1:30052".to_owned(), false)));
        assert_eq!(port("--http-addr 0.0.0.0:9"), Some(("0.0.0.0:9".to_owned(), true)));
        assert_eq!(port("--http-addr off"), None);
    }

    #[test]
    fn what_is_wrong_or_missing_is_named() {
        let failure = |line: &str| configured(line).expect_err("wrong").to_string();
        assert!(failure("").contains("--dir"));
        assert!(failure("--dir /d --preset x").contains("presets are local, lan and wan"));
        assert!(failure("--dir /d --slots many").contains("`slots` = `many`"));
        assert!(failure("--dir /d --label zone").contains("KEY=VALUE"));
        assert!(failure("--dir /d --gpus-simulated two").contains("`two` is not a number of GPUs"));
        assert!(failure("--dir /d --http-addr 9").contains("HOST:PORT"));
    }
}
