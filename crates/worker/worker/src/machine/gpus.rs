//! The GPUs that the worker may use. The driver finds them, or a setting simulates them for tests.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftgrid_proto::limits::GPUS_MAX;
use slog::{Logger, info, warn};

use super::gpu_device::{Gpu, Reading, Survey};
use super::nvml;
use super::probe::{self, ProbeError};
use crate::config::WorkerConfig;
use crate::limits::GPU_PROBE_MS;

const NVIDIA_VENDOR_ID: &str = "0x10de";

/// A process that asks the driver is alive. It may hang there and outlive SIGKILL.
static IS_ASKING: AtomicBool = AtomicBool::new(false);

/// Why there is no valid list of GPUs.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct GpuError(String);

/// `count` GPUs that this machine does not have, for tests. Refuses more than a node may have.
pub fn simulated(count: u32, model: &str, memory_bytes: u64) -> Result<Vec<Gpu>, GpuError> {
    if count > GPUS_MAX {
        return Err(GpuError(format!("at most {GPUS_MAX} GPUs are supported, not {count}")));
    }
    Ok((0..count)
        .map(|index| Gpu { index, id: index.to_string(), model: model.to_owned(), memory_bytes })
        .collect())
}

/// The GPUs that the worker was given.
#[derive(Debug)]
struct Allowance {
    /// Numbers, or beginnings of UUIDs.
    names: Vec<String>,
    /// Whether the numbers are those of nvidia-smi. By default, CUDA counts from the fastest card.
    is_in_bus_order: bool,
}

impl Allowance {
    /// Returns `None` if the worker may use all GPUs.
    fn new(flag: Option<&[String]>, variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        if let Some(names) = flag {
            return Some(Self { names: names.to_vec(), is_in_bus_order: true });
        }
        // Slurm sets no variable for a job without GPUs.
        let is_slurm = variable("SLURM_JOB_ID").is_some();
        let names = variable("CUDA_VISIBLE_DEVICES").or_else(|| is_slurm.then(String::new))?;
        let is_in_bus_order =
            is_slurm || variable("CUDA_DEVICE_ORDER").is_some_and(|order| order == "PCI_BUS_ID");
        Some(Self {
            names: names.split(',').map(|name| name.trim().to_owned()).collect(),
            is_in_bus_order,
        })
    }

    /// As in CUDA, a name that means no card ends the list.
    fn select(&self, all: &[Gpu]) -> Result<Vec<Gpu>, GpuError> {
        if let Some(name) = self.names.iter().find(|name| name.starts_with("MIG-")) {
            let why = "which raftgrid doesn't support; name whole GPUs, or use --gpus none";
            return Err(GpuError(format!("{name} is an instance of MIG, {why}")));
        }
        let find = |name: &String| {
            let means = |gpu: &&Gpu| {
                gpu.index.to_string() == *name || (name.len() > 4 && gpu.id.starts_with(name))
            };
            all.iter().find(means)
        };
        let named: Vec<&Gpu> = self.names.iter().map_while(find).collect();
        let selected: Vec<Gpu> = all.iter().filter(|gpu| named.contains(gpu)).cloned().collect();
        let has_numbers = self.names.iter().take(named.len()).any(|name| !name.starts_with("GPU-"));
        let are_mixed = all.windows(2).any(|pair| pair[0].model != pair[1].model);
        if has_numbers && are_mixed && !self.is_in_bus_order && selected.len() < all.len() {
            let why = "CUDA and nvidia-smi may number these different cards differently; name \
                       UUIDs in CUDA_VISIBLE_DEVICES, set CUDA_DEVICE_ORDER=PCI_BUS_ID, or use \
                       --gpus";
            return Err(GpuError(why.to_owned()));
        }
        Ok(selected)
    }
}

/// Asks the driver. It never waits for a process that hangs there, and starts no second one.
pub(crate) fn survey(config: &WorkerConfig) -> Survey {
    let hangs = || Survey::Failed("the driver doesn't answer".to_owned());
    if IS_ASKING.swap(true, Ordering::SeqCst) {
        return hangs();
    }
    let mut command = Command::new(&config.shim);
    command.args(nvml::COMMAND);
    let (sender, answer) = crossbeam::channel::bounded(1);
    let ask = move || {
        let output = probe::output_of(command, GPU_PROBE_MS);
        IS_ASKING.store(false, Ordering::SeqCst);
        // Fails if the caller has given up.
        let _ = sender.send(output);
    };
    if let Err(error) = std::thread::Builder::new().name("gpus".to_owned()).spawn(ask) {
        IS_ASKING.store(false, Ordering::SeqCst);
        return Survey::Failed(error.to_string());
    }
    match answer.recv_timeout(Duration::from_millis(GPU_PROBE_MS)) {
        Ok(Ok(text)) => serde_json::from_str(text.lines().last().unwrap_or_default())
            .unwrap_or_else(|error| Survey::Failed(error.to_string())),
        // The start of the worker fails later, with a better message.
        Ok(Err(ProbeError::Absent)) => Survey::NoLibrary,
        Ok(Err(ProbeError::Failed(why))) => Survey::Failed(why),
        Err(_) => hangs(),
    }
}

fn allowance(config: &WorkerConfig) -> Option<Allowance> {
    Allowance::new(config.allowed_gpus.as_deref(), |name| std::env::var(name).ok())
}

/// Returns the GPUs that the worker may use.
pub(crate) fn allowed(config: &WorkerConfig, cards: &[Reading]) -> Result<Vec<Gpu>, GpuError> {
    let all = Vec::from_iter(cards.iter().map(|card| card.gpu.clone()));
    allowance(config).map_or_else(|| Ok(all.clone()), |allowance| allowance.select(&all))
}

/// Whether a task could find GPUs. A driver may be installed after the worker's start.
pub(crate) fn has_driver(config: &WorkerConfig) -> bool {
    config.has_gpu_library || Path::new("/dev/nvidiactl").exists()
}

/// Returns why the driver hides GPUs that the worker was given. Many images have its library also
/// on machines without any.
pub(crate) fn failure_of(config: &WorkerConfig, survey: &Survey) -> Option<String> {
    let may_use_any = allowance(config).is_none_or(|it| it.names.iter().any(|it| !it.is_empty()));
    match survey {
        Survey::Failed(why) if may_use_any => Some(why.clone()),
        Survey::NotLoaded if may_use_any && has_nvidia_device() => {
            Some("the driver isn't loaded".to_owned())
        }
        _ => None,
    }
}

fn has_nvidia_device() -> bool {
    let mut devices = std::fs::read_dir("/sys/bus/pci/devices").into_iter().flatten().flatten();
    let vendor = |device: std::fs::DirEntry| std::fs::read_to_string(device.path().join("vendor"));
    devices.any(|device| vendor(device).is_ok_and(|id| id.trim() == NVIDIA_VENDOR_ID))
}

/// CUDA needs the kernel's module `nvidia-uvm`. It loads that with a setuid program, which a
/// confined task can't start.
fn load_unified_memory(logger: &Logger) {
    if Path::new("/dev/nvidia-uvm").exists() {
        return;
    }
    let mut command = Command::new("nvidia-modprobe");
    command.args(["--unified-memory", "--create-nvidia-device-file=0"]);
    if let Err(ProbeError::Failed(cause)) = probe::output_of(command, GPU_PROBE_MS) {
        warn!(logger, "failed to load nvidia-uvm; run nvidia-modprobe -u -c 0"; "cause" => cause);
    }
}

/// Detects the GPUs, unless the configuration has simulated ones. If the driver fails, the worker
/// starts without GPUs. Fails if it isn't clear which ones the worker may use.
pub fn look_at_gpus(config: &mut WorkerConfig, logger: &Logger) -> Result<(), GpuError> {
    if config.gpus.is_empty() {
        config.gpus_are_real = true;
        let survey = survey(config);
        config.has_gpu_library = survey != Survey::NoLibrary;
        if let Some(cause) = failure_of(config, &survey) {
            config.has_broken_gpus = true;
            warn!(logger, "failed to detect GPUs; trying again later"; "cause" => cause);
        }
        match survey {
            Survey::Cards(cards) => {
                config.gpus = allowed(config, &cards)?;
                load_unified_memory(logger);
            }
            Survey::NoLibrary => return Ok(()),
            Survey::NotLoaded | Survey::Failed(_) => {}
        }
    }
    let ids: Vec<&str> = config.gpus.iter().map(|gpu| gpu.id.as_str()).collect();
    info!(logger, "GPUs for tasks"; "count" => ids.len(), "ids" => ids.join(","));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worker_keeps_to_the_gpus_that_it_was_given() {
        let select = |models: [&str; 3], flag: Option<&[String]>, variables: &str| {
            let gpu = |(index, model): (u32, &str)| Gpu {
                index,
                id: format!("GPU-{index}{index}"),
                model: model.to_owned(),
                memory_bytes: 1,
            };
            let all = Vec::from_iter((0..).zip(models).map(gpu));
            let variable = |name: &str| {
                variables.split(' ').find_map(|it| Some(it.strip_prefix(name)?[1..].to_owned()))
            };
            let selected = Allowance::new(flag, variable)
                .map_or(Ok(all.clone()), |allowance| allowance.select(&all));
            selected
                .ok()
                .map(|gpus| gpus.iter().map(|gpu| gpu.index.to_string()).collect::<String>())
        };
        let equal = ["A", "A", "A"];
        let mixed = ["A", "B", "B"];
        let cases = [
            (equal, "", Some("012")),
            (equal, "CUDA_VISIBLE_DEVICES=2,1", Some("12")),
            (equal, "CUDA_VISIBLE_DEVICES=", Some("")),
            (equal, "CUDA_VISIBLE_DEVICES=0,-1,2", Some("0")),
            (equal, "SLURM_JOB_ID=7", Some("")),
            (equal, "CUDA_VISIBLE_DEVICES=MIG-11", None),
            (mixed, "CUDA_VISIBLE_DEVICES=GPU-1", Some("1")),
            (mixed, "CUDA_VISIBLE_DEVICES=1", None),
            (mixed, "CUDA_VISIBLE_DEVICES=1 SLURM_JOB_ID=7", Some("1")),
            (mixed, "CUDA_VISIBLE_DEVICES=1 CUDA_DEVICE_ORDER=PCI_BUS_ID", Some("1")),
        ];
        for (models, variables, wanted) in cases {
            assert_eq!(select(models, None, variables).as_deref(), wanted, "{variables}");
        }
        assert_eq!(select(mixed, Some(&["2".to_owned()]), "").as_deref(), Some("2"));
        assert_eq!(select(mixed, Some(&["none".to_owned()]), "").as_deref(), Some(""));
    }
}
