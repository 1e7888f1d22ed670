//! Every setting of a worker. `workerd --config` and `controld --worker-config` read the same file.
//! `raftgrid_config` says how flags, keys, variables and the reference follow from the fields.

use std::path::PathBuf;
use std::str::FromStr;

use raftgrid_config::shared::{GossipSettings, LogSettings};
use raftgrid_config::values::{Bytes, HostPortOrOff, Malformed, Millis, Preset};
use raftgrid_config::{Program, Settings, SettingsError, origin, size};
use raftgrid_proto::v1::Label;
use structopt::StructOpt;

use crate::config::WorkerConfig;
use crate::machine::engine::Engine;
use crate::machine::gpu_device::Gpu;
use crate::machine::gpus::simulated;
use crate::machine::task_user::TaskUser;

impl Program for WorkerSettings {
    const NAME: &'static str = "workerd";
    const ABOUT: &'static str = "A raftgrid worker node: registers with the control plane and \
         runs tasks. For torchft jobs, see `workerd lighthouse`.";
}

#[derive(Debug, StructOpt)]
pub struct WorkerSettings {
    /// Directory for its data. Each worker needs its own.
    #[structopt(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Client addresses of the replicas, separated by commas. Default: those of the join file, else
    /// the stored ones, else `127.0.0.1:40051`.
    #[structopt(long, value_name = "LIST", default_value = "127.0.0.1:40051")]
    pub endpoints: Vec<String>,
    /// [Invitation](#joining-a-cluster) from `gridctl node invite --out`; `-` is standard input.
    /// Only the first start needs it.
    #[structopt(long, value_name = "FILE")]
    pub join: Option<PathBuf>,
    /// Name of the worker, unique in the cluster. Default: the stored name, else the host's.
    #[structopt(long, value_name = "NAME")]
    pub node_id: Option<String>,
    #[structopt(flatten)]
    pub gossip: GossipSettings,
    /// Name of the cluster, for gossip. Default: that of the join file, else `raftgrid`.
    #[structopt(long, value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// Tasks that the worker runs at once; 0 means one per core.
    #[structopt(long, value_name = "N", default_value = "0")]
    pub slots: u32,
    /// Cores that the worker offers at most. Default:
    /// [what it was given](workerd.md#what-a-worker-offers).
    #[structopt(long, value_name = "CORES")]
    pub cpus: Option<f64>,
    /// Memory that the worker offers at most. Default: what it was given.
    #[structopt(long, value_name = "SIZE")]
    pub memory: Option<Bytes>,
    /// GPUs that the worker offers: numbers of `nvidia-smi` or UUIDs, separated by commas, or
    /// `none`. Default: those of `CUDA_VISIBLE_DEVICES`, else all.
    #[structopt(long, value_name = "LIST")]
    pub gpus: Vec<String>,
    /// IP address or host name at which the other members of a gang reach this machine. Default:
    /// the IP that leads to the replicas.
    #[structopt(long, value_name = "HOST")]
    pub advertise_addr: Option<String>,
    /// Size of the cache for inputs that no running task needs.
    #[structopt(long, value_name = "SIZE", default_value = "100GiB")]
    pub cache_size: Bytes,
    /// Program that runs [images](../how-to/use-images.md): `podman` or `apptainer`. Default: the
    /// first of them in `PATH`.
    #[structopt(long, value_name = "NAME")]
    pub engine: Option<Engine>,
    /// Folders of this machine that tasks with an image see, separated by commas.
    #[structopt(long, value_name = "DIRS")]
    pub mounts: Vec<String>,
    /// Run only the tasks of these groups, separated by commas. Default: all that its invitation
    /// allows.
    #[structopt(long, value_name = "GROUPS")]
    pub accept_groups: Vec<String>,
    /// Run only the
    /// [code that this file lists](../how-to/train-across-sites.md#accept-only-known-code).
    /// Default: any code.
    #[structopt(long, value_name = "FILE")]
    pub accept_code: Option<PathBuf>,
    /// Refuse trainings and Flower runs that are not [private](privacy.md).
    #[structopt(long)]
    pub require_privacy: bool,
    /// Interpreter of Python tasks: a path, or a name that is in `PATH`.
    #[structopt(long, value_name = "FILE", default_value = "python3")]
    pub python: String,
    /// Folders in which Python tasks find modules, after their bundle. Separated by colons.
    #[structopt(long, value_name = "PATH")]
    pub python_path: Option<String>,
    /// Where other workers and the replicas fetch the slices of gradients, and a gang its files. It
    /// opens when first needed. IP 0.0.0.0: the one that leads to the replicas. Port 0: any.
    #[structopt(long, value_name = "IP:PORT", default_value = "0.0.0.0:0")]
    pub slice_addr: std::net::SocketAddr,
    /// Folder for the virtual environments of jobs. Workers of one machine can share it. Default:
    /// `venvs` in the worker's directory.
    #[structopt(long, value_name = "DIR")]
    pub venvs: Option<PathBuf>,
    /// Folder in which tasks with [checkpoints](checkpoints.md) run. It must have the same path on
    /// all workers.
    #[structopt(long, value_name = "DIR", default_value = "/var/tmp")]
    pub checkpoint_dir: PathBuf,
    /// Name or number of the [user that tasks run as](workerd.md#a-user-for-tasks). Each group gets
    /// another one. Needs root. Default: the worker's user.
    #[structopt(long, value_name = "USER")]
    pub task_user: Option<String>,
    /// User of the cluster who owns this machine, such as `shared/ada`. With it, tasks are
    /// [confined](workerd.md#confined-tasks). Default: they aren't.
    #[structopt(long, value_name = "PRINCIPAL")]
    pub owner: Option<String>,
    /// Further folders that confined tasks don't see, separated by commas.
    #[structopt(long, value_name = "DIRS")]
    pub private_dirs: Vec<PathBuf>,
    /// Further [variables](workerd.md#environment-of-a-task) that tasks inherit, separated by
    /// commas, such as `HF_TOKEN,LAB_*`.
    #[structopt(long, value_name = "NAMES")]
    pub pass_env: Vec<String>,
    /// Time between SIGTERM and SIGKILL of a task. Default: `3s` with preset `local`, else `15s`.
    #[structopt(long, value_name = "TIME")]
    pub stop_grace: Option<Millis>,
    /// Label of the worker, for constraints of tasks. Can be repeated.
    #[structopt(
        long = "label",
        value_name = "KEY=VALUE",
        number_of_values = 1,
        parse(try_from_str = label)
    )]
    pub labels: Vec<Label>,
    /// Cloud provider of the worker, for constraints of tasks. With `aws`, `gcp` or `azure`,
    /// it reads the [notices](workerd.md#notices) of that cloud.
    #[structopt(long, value_name = "NAME")]
    pub cloud_provider: Option<String>,
    /// Region of the worker, for constraints of tasks.
    #[structopt(long, value_name = "NAME")]
    pub region: Option<String>,
    /// GPUs that don't exist, for tests: `N`, `N:MODEL` or `N:MODEL:MEMORY`, as in `4:H100:80GiB`.
    /// Default: those that `nvidia-smi` shows.
    #[structopt(long, value_name = "GPUS")]
    pub gpus_simulated: Option<SimulatedGpus>,
    /// How long running tasks may continue after SIGTERM. Then they return to the queue.
    #[structopt(long, value_name = "TIME", default_value = "0s")]
    pub drain_wait: Millis,
    /// Drain as soon as this file exists, for spot and maintenance notices.
    #[structopt(long, value_name = "FILE")]
    pub notice_file: Option<PathBuf>,
    /// Metadata service of `--cloud-provider`, which announces the end of this machine; `off` for
    /// none.
    #[structopt(long, value_name = "URL", default_value = "http://169.254.169.254")]
    pub metadata_url: String,
    /// Exit after so long without a task, unless a gang waits for more workers like this one.
    /// Default: never.
    #[structopt(long, value_name = "TIME")]
    pub exit_when_idle: Option<Millis>,
    /// [Timing](controld.md#timing-presets), the same as the replicas': `local`, `lan` or `wan`.
    #[structopt(long, value_name = "NAME", default_value = "lan")]
    pub preset: Preset,
    /// Where it serves [metrics and health checks](metrics.md#workers); `off` for none. Default:
    /// `127.0.0.1:30052`, else a free port.
    #[structopt(long, value_name = "ADDRESS", default_value = "127.0.0.1:30052")]
    pub http_addr: HostPortOrOff,
    #[structopt(flatten)]
    pub log: LogSettings,
}

impl WorkerConfig {
    /// `shim` is the path of `workerd`. Fails if tasks can't run as their user.
    pub fn from_settings(
        settings: &Settings<WorkerSettings>,
        shim: PathBuf,
    ) -> Result<Self, SettingsError> {
        let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let node_id = settings.node_id.clone().unwrap_or_else(host_name);
        let defaults = Self::new(node_id, &settings.dir, shim);
        let stop_grace_ms = match settings.preset {
            Preset::Local => 3_000,
            Preset::Lan | Preset::Wan => defaults.stop_grace_ms,
        };
        let task_user = settings.task_user.as_deref().map(TaskUser::find).transpose();
        if settings.cpus.is_some_and(|cores| !(0.001..1e6).contains(&cores)) {
            return Err(origin!(settings.cpus).invalid("must be a number of cores above 0"));
        }
        Ok(Self {
            cpu_milli: settings.cpus.map(|cores| (cores * 1_000.0).round() as u64),
            memory_bytes: settings.memory.map(|Bytes(bytes)| bytes),
            allowed_gpus: Some(settings.gpus.clone()).filter(|gpus| !gpus.is_empty()),
            address: settings.advertise_addr.clone().unwrap_or_default(),
            cache_bytes: settings.cache_size.0,
            engine: settings.engine.or_else(Engine::find),
            mounts: settings.mounts.clone(),
            accepted_groups: settings.accept_groups.clone(),
            accepted_code: settings.accept_code.clone(),
            requires_privacy: settings.require_privacy,
            slots: settings.slots,
            python: settings.python.clone(),
            python_path: settings.python_path.clone().unwrap_or_default(),
            slice_address: settings.slice_addr,
            venvs: settings.venvs.clone(),
            checkpoint_dir: settings.checkpoint_dir.clone(),
            task_user: task_user.map_err(|why| origin!(settings.task_user).invalid(why))?,
            owner: settings.owner.clone(),
            private_dirs: settings.private_dirs.clone(),
            pass_env: settings.pass_env.clone(),
            stop_grace_ms: settings.stop_grace.map_or(stop_grace_ms, |Millis(ms)| ms),
            labels: settings.labels.clone(),
            cloud_provider: settings.cloud_provider.clone().unwrap_or_default(),
            notice_file: settings.notice_file.clone(),
            metadata_url: settings.metadata_url.clone(),
            region: settings.region.clone().unwrap_or_default(),
            gpus: settings.gpus_simulated.clone().unwrap_or_default().0,
            ..defaults
        })
    }
}

fn label(text: &str) -> Result<Label, Malformed> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| Malformed::new("expected KEY=VALUE"))?;
    Ok(Label { key: key.to_owned(), value: value.to_owned(), ..Label::default() })
}

/// `N[:MODEL[:MEMORY]]`, as in `4:H100:80GiB`; 0 is none.
#[derive(Clone, Debug, Default)]
pub struct SimulatedGpus(pub Vec<Gpu>);

impl FromStr for SimulatedGpus {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let mut parts = text.splitn(3, ':');
        let count = parts.next().unwrap_or_default();
        let count = count
            .parse()
            .map_err(|_| Malformed::new(format!("`{count}` is not a number of GPUs")))?;
        let model = parts.next().filter(|model| !model.is_empty()).unwrap_or("simulated");
        let memory_bytes = parts.next().map_or(Ok(0), size::parse).map_err(Malformed::new)?;
        simulated(count, model, memory_bytes).map(Self).map_err(Malformed::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_gpus_are_a_number_a_model_and_a_size() {
        let simulated_gpus = |text: &str| text.parse().map(|SimulatedGpus(gpus)| gpus);
        let gpus = simulated_gpus("2:H100:80GiB").expect("well formed");
        assert_eq!(
            (gpus.len(), gpus[1].index, gpus[1].model.as_str(), gpus[1].memory_bytes),
            (2, 1, "H100", 80 << 30)
        );
        assert_eq!(simulated_gpus("0").expect("none"), []);
        assert_eq!(simulated_gpus("1").expect("one")[0].model, "simulated");
        for wrong in ["", "many", "2:H100:x", "5000", "1::99999999999999GiB"] {
            assert!(simulated_gpus(wrong).is_err(), "{wrong}");
        }
    }
}
