//! `workerd run-task gpus`: reads the cards with NVML, the library behind nvidia-smi.
//!
//! It is a short process of its own. A call can hang in the driver, an update of the driver needs a
//! new library, and nobody can reset a card that a process has open.

use nvml_wrapper::enum_wrappers::device::{ComputeMode, EccCounter, MemoryError};
use nvml_wrapper::enums::device::{SampleValue, UsedGpuMemory};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::PciInfo;
use nvml_wrapper::structs::device::FieldId;
use nvml_wrapper::sys_exports::field_id;
use nvml_wrapper::{Device, Nvml};
use raftgrid_proto::limits::GPUS_MAX;

use super::gpu_device::{Gpu, Reading, Survey};

pub(crate) const COMMAND: [&str; 2] = ["run-task", "gpus"];
/// Values of `nvmlDeviceGpuRecoveryAction_t` that end by themselves: none, and the drain of the
/// traffic between cards.
const HARMLESS_ACTIONS: [u64; 2] = [0, 3];

/// Prints a `Survey` as JSON, and returns the exit code.
pub fn print_survey() -> i32 {
    crate::process::shim::print_result(&survey())
}

fn survey() -> Survey {
    match Nvml::init().and_then(|nvml| read_all(&nvml)) {
        Ok(cards) if cards.len() > GPUS_MAX as usize => {
            Survey::Failed(format!("it has {} GPUs; at most {GPUS_MAX} are supported", cards.len()))
        }
        Ok(cards) => Survey::Cards(cards),
        Err(NvmlError::LibloadingError(_)) => Survey::NoLibrary,
        Err(NvmlError::DriverNotLoaded) => Survey::NotLoaded,
        Err(error) => Survey::Failed(error.to_string()),
    }
}

fn read_all(nvml: &Nvml) -> Result<Vec<Reading>, NvmlError> {
    let devices = (0..nvml.device_count()?).map(|index| nvml.device_by_index(index));
    // Slurm and containers hide the cards of others, and CUDA doesn't count those.
    let own = devices.filter(|device| !matches!(device, Err(NvmlError::NoPermission)));
    let read_one = |(index, device): (u32, Result<Device<'_>, _>)| {
        device.and_then(|device| read(index, &device)).unwrap_or_else(|error| lost(index, &error))
    };
    Ok((0..).zip(own).map(read_one).collect())
}

fn lost(index: u32, error: &NvmlError) -> Reading {
    let gpu = Gpu { index, id: index.to_string(), model: "unknown".to_owned(), memory_bytes: 0 };
    let fault = said_by(error).map_or_else(|| error.to_string(), str::to_owned);
    Reading { gpu, is_lost: true, fault: Some(fault), ..Reading::default() }
}

/// Only the UUID is required. Many cards and drivers lack some of the other values.
fn read(index: u32, device: &Device<'_>) -> Result<Reading, NvmlError> {
    let (total, used_bytes) = device.memory_info().map_or((0, 0), |it| (it.total, it.used));
    let model = device.name().unwrap_or_else(|_| "unknown".to_owned());
    let processes = device.running_compute_processes().unwrap_or_default();
    let bytes = processes.iter().map(|process| match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => bytes,
        UsedGpuMemory::Unavailable => 0,
    });
    let address = |it: PciInfo| format!("{:04x}:{:02x}:{:02x}", it.domain, it.bus, it.device);
    Ok(Reading {
        fault: fault_of(device).map(str::to_owned),
        wrong_mode: wrong_mode(device, &model).map(str::to_owned),
        percent: device.utilization_rates().ok().map(|it| it.gpu.min(100)),
        compute_bytes: bytes.fold(0, u64::saturating_add),
        gpu: Gpu { index, id: device.uuid()?, model, memory_bytes: total },
        is_lost: false,
        bus_address: device.pci_info().map(address).unwrap_or_default(),
        used_bytes,
    })
}

fn said_by(error: &NvmlError) -> Option<&'static str> {
    match error {
        NvmlError::GpuLost => Some("it has fallen off the bus"),
        NvmlError::ResetRequired => Some("it needs a reset"),
        _ => None,
    }
}

/// The worst one comes first.
fn fault_of(device: &Device<'_>) -> Option<&'static str> {
    if let Some(fault) = device.performance_state().err().as_ref().and_then(said_by) {
        return Some(fault);
    }
    let errors = device.total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile);
    let action = field(device, field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION);
    let is_set = |id| field(device, id) != 0;
    let faults = [
        (is_set(field_id::NVML_FI_DEV_REMAPPED_FAILURE), "its memory can't be repaired"),
        (errors.is_ok_and(|count| count > 0), "its memory has had uncorrectable ECC errors"),
        (is_set(field_id::NVML_FI_DEV_REMAPPED_PENDING), "it needs a reset to repair its memory"),
        (!HARMLESS_ACTIONS.contains(&action), "its driver asks for a reset or a reboot"),
    ];
    faults.into_iter().find_map(|(is_found, fault)| is_found.then_some(fault))
}

/// Returns 0 if the driver doesn't know the field.
fn field(device: &Device<'_>, id: u32) -> u64 {
    let sample = device.field_values_for(&[FieldId(id)]).unwrap_or_default().pop();
    match sample.map(|sample| sample?.value) {
        Some(Ok(SampleValue::U32(value))) => value.into(),
        Some(Ok(SampleValue::U64(value))) => value,
        _ => 0,
    }
}

fn wrong_mode(device: &Device<'_>, model: &str) -> Option<&'static str> {
    if device.mig_mode().is_ok_and(|mode| mode.current != 0) {
        Some("it is split with MIG, which raftgrid doesn't support")
    } else if matches!(device.compute_mode(), Ok(ComputeMode::Prohibited)) {
        Some("its compute mode is Prohibited")
    } else {
        model.ends_with("DGX Display").then_some("it is only for the display")
    }
}
