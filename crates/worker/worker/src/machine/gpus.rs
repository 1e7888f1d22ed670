//! The GPUs that the worker may use. nvidia-smi finds them, or a setting simulates them for tests.

use std::process::Command;

use raftgrid_proto::limits::GPUS_MAX;
use slog::{Logger, info, warn};

use super::probe::{self, ProbeError};
use crate::config::WorkerConfig;
use crate::limits::GPU_PROBE_MS;
use crate::machine::gpu_device::Gpu;
use crate::meter::GpuSample;

/// Arguments of nvidia-smi. `parse_nvidia_smi` reads the output.
const QUERY: [&str; 2] =
    ["--query-gpu=index,uuid,name,memory.total", "--format=csv,noheader,nounits"];

/// What nvidia-smi says on a machine without a GPU.
const NO_DEVICE_WORDS: [&str; 2] = ["No devices were found", "couldn't communicate"];
const NVIDIA_VENDOR_ID: &str = "0x10de";

/// Why there is no valid list of GPUs.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct GpuError(String);

/// Parses lines of `index, UUID, name, memory in MiB`. If nvidia-smi doesn't know the memory
/// (`[N/A]`), it is 0. The UUID may be missing.
pub fn parse_nvidia_smi(text: &str) -> Result<Vec<Gpu>, GpuError> {
    let parse = |line: &str| {
        // The name may contain commas.
        let (rest, memory) = line.rsplit_once(',')?;
        let (index, rest) = rest.split_once(',')?;
        let (uuid, model) = rest
            .split_once(',')
            .map_or(("", rest.trim()), |(uuid, model)| (uuid.trim(), model.trim()));
        let memory_mib: u64 =
            if memory.trim().starts_with('[') { 0 } else { memory.trim().parse().ok()? };
        let id = if uuid.starts_with("GPU-") { uuid } else { index }.to_owned();
        let memory_bytes = memory_mib.saturating_mul(1 << 20);
        Some(Gpu { index: index.parse().ok()?, id, model: model.to_owned(), memory_bytes })
    };
    let unreadable = |line| {
        GpuError(format!("unexpected output of nvidia-smi: `{line}` (expected: {})", QUERY[0]))
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut gpus = lines
        .map(|line| parse(line).ok_or_else(|| unreadable(line)))
        .collect::<Result<Vec<_>, _>>()?;
    if gpus.len() > GPUS_MAX as usize {
        return Err(GpuError(format!(
            "nvidia-smi reports {} GPUs; at most {GPUS_MAX} are supported",
            gpus.len()
        )));
    }
    gpus.sort_by_key(|gpu| gpu.index);
    if gpus.windows(2).any(|pair| pair[0].index == pair[1].index) {
        return Err(GpuError("nvidia-smi reports an index twice".to_owned()));
    }
    Ok(gpus)
}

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

/// Returns all GPUs of this machine, or `None` if nvidia-smi doesn't exist.
fn ask_nvidia_smi() -> Option<Result<Vec<Gpu>, GpuError>> {
    let mut command = Command::new("nvidia-smi");
    command.args(QUERY);
    match probe::output_of(command, GPU_PROBE_MS) {
        Ok(text) => Some(parse_nvidia_smi(&text)),
        Err(ProbeError::Absent) => None,
        Err(error) => Some(Err(GpuError(format!("nvidia-smi: {error}")))),
    }
}

/// Returns the load of the GPUs. It omits cards with unknown values, and all if nvidia-smi fails.
pub(crate) fn sample() -> Vec<GpuSample> {
    let mut command = Command::new("nvidia-smi");
    command.args(["--query-gpu=uuid,utilization.gpu,memory.used", QUERY[1]]);
    let parse = |line: &str| {
        let [id, percent, mib] = line.split(',').map(str::trim).collect::<Vec<_>>()[..] else {
            return None;
        };
        let percent = percent.parse::<u32>().ok()?.min(100);
        let memory_bytes = u64::from(mib.parse::<u32>().ok()?) << 20;
        Some(GpuSample { id: id.to_owned(), percent, memory_bytes })
    };
    probe::output_of(command, GPU_PROBE_MS).unwrap_or_default().lines().filter_map(parse).collect()
}

fn allowed(config: &WorkerConfig, all: Vec<Gpu>) -> Result<Vec<Gpu>, GpuError> {
    match Allowance::new(config.allowed_gpus.as_deref(), |name| std::env::var(name).ok()) {
        Some(allowance) => allowance.select(&all),
        None => Ok(all),
    }
}

/// Whether nvidia-smi is installed. That may happen after the worker's start.
pub(crate) fn has_driver() -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|folder| folder.join("nvidia-smi").exists())
}

/// Returns the GPUs that the worker may use now.
pub(crate) fn detect(config: &WorkerConfig) -> Result<Vec<Gpu>, GpuError> {
    ask_nvidia_smi().map_or(Ok(Vec::new()), |found| allowed(config, found?))
}

/// Whether a failure of nvidia-smi hides GPUs that the worker was given. Many images have that
/// program also on machines without any.
pub(crate) fn is_broken(config: &WorkerConfig, cause: &GpuError) -> bool {
    let allowance = Allowance::new(config.allowed_gpus.as_deref(), |name| std::env::var(name).ok());
    let may_use_any = allowance.is_none_or(|it| it.names.iter().any(|name| !name.is_empty()));
    let finds_none = NO_DEVICE_WORDS.iter().any(|words| cause.0.contains(words));
    may_use_any && (!finds_none || has_nvidia_device())
}

fn has_nvidia_device() -> bool {
    let mut devices = std::fs::read_dir("/sys/bus/pci/devices").into_iter().flatten().flatten();
    let vendor = |device: std::fs::DirEntry| std::fs::read_to_string(device.path().join("vendor"));
    devices.any(|device| vendor(device).is_ok_and(|id| id.trim() == NVIDIA_VENDOR_ID))
}

/// Detects the GPUs, unless the configuration has simulated ones. If nvidia-smi fails, the worker
/// starts without GPUs. Fails if it isn't clear which ones the worker may use.
pub fn look_at_gpus(config: &mut WorkerConfig, logger: &Logger) -> Result<(), GpuError> {
    if config.gpus.is_empty() {
        config.gpus_are_real = true;
        let Some(found) = ask_nvidia_smi() else { return Ok(()) };
        match found {
            Ok(all) => config.gpus = allowed(config, all)?,
            Err(cause) => {
                config.has_broken_gpus = is_broken(config, &cause);
                warn!(logger, "failed to detect GPUs; trying again later"; "cause" => %cause)
            }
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
    fn what_nvidia_smi_prints_is_read() {
        let text = "1, GPU-b, NVIDIA A100, 81920\n0, GPU-a, NVIDIA H100, special, 1024\n2, \
                    [N/A], Tegra, [N/A]\n\n";
        let gpus = parse_nvidia_smi(text).expect("well formed");
        let seen: Vec<_> = gpus
            .iter()
            .map(|gpu| (gpu.id.as_str(), gpu.model.as_str(), gpu.memory_bytes))
            .collect();
        let wanted = [
            ("GPU-a", "NVIDIA H100, special", 1 << 30),
            ("GPU-b", "NVIDIA A100", 80 << 30),
            ("2", "Tegra", 0),
        ];
        assert_eq!(seen, wanted);
        assert_eq!(parse_nvidia_smi("").expect("no GPU"), []);
        for wrong in [
            "No devices were found",
            "0, 1",
            "x, u, a, 1",
            "0, u, a, much",
            "0, u, a, 1\n0, v, b, 1",
        ] {
            assert!(parse_nvidia_smi(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_worker_keeps_to_the_gpus_that_it_was_given() {
        let select = |models: [&str; 3], flag: Option<&[String]>, variables: &str| {
            let lines = models
                .iter()
                .enumerate()
                .map(|(at, model)| format!("{at}, GPU-{at}{at}, {model}, 1\n"));
            let all = parse_nvidia_smi(&lines.collect::<String>()).expect("well formed");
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
