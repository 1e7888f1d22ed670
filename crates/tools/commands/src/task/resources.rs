//! The flags for cores, memory, GPUs and slots. A task reserves them; a queue limits them.

use raftgrid_config::{InvalidValue, size};
use raftgrid_proto::v1::{Resources as ResourcesMessage, TaskSpec};
use structopt::StructOpt;

/// The most cores that a task or queue can have.
const CORES_MAX: f64 = 1e6;

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, Default, StructOpt)]
pub struct Resources {
    /// Cores to reserve, such as 0.5
    #[structopt(long = "cpus", value_name = "CORES", parse(try_from_str = cpu_milli))]
    pub cpu_milli: Option<u64>,
    /// Memory to reserve, such as 512MiB; no more may be used
    #[structopt(
        long,
        overrides_with = "memory",
        value_name = "SIZE",
        parse(try_from_str = size::parse)
    )]
    pub memory: Option<u64>,
    /// GPUs to reserve
    #[structopt(long, value_name = "N")]
    pub gpus: Option<u32>,
    /// Slots; a node runs as many tasks at once as it has slots
    #[structopt(long, value_name = "N")]
    pub slots: Option<u32>,
}

impl Resources {
    /// Returns `None` if no flag was given, or all are 0.
    pub(crate) fn message(&self) -> Option<ResourcesMessage> {
        let mut message = ResourcesMessage::new();
        message.set_cpu_milli(self.cpu_milli.unwrap_or_default());
        message.set_memory_bytes(self.memory.unwrap_or_default());
        message.set_gpus(self.gpus.unwrap_or_default());
        message.set_slots(self.slots.unwrap_or_default());
        (message != ResourcesMessage::new()).then_some(message)
    }

    /// Returns whether any flag was given, also with 0.
    pub(crate) fn are_given(&self) -> bool {
        self.cpu_milli.or(self.memory).is_some() || self.gpus.or(self.slots).is_some()
    }

    /// Replaces the resources of a task for which a flag was given.
    pub(crate) fn put(&self, spec: &mut TaskSpec) {
        if !self.are_given() {
            return;
        }
        if self.gpus.is_some() {
            spec.gpus_if_any = 0;
        }
        let old = spec.mut_resources();
        old.cpu_milli = self.cpu_milli.unwrap_or(old.cpu_milli);
        old.memory_bytes = self.memory.unwrap_or(old.memory_bytes);
        old.gpus = self.gpus.unwrap_or(old.gpus);
        old.slots = self.slots.unwrap_or(old.slots);
        // The memory that a task reserves is also the most that it may take.
        if let Some(bytes) = self.memory {
            spec.mut_limits().set_memory_bytes(bytes);
        }
    }
}

/// Reads a number of cores. Returns thousandths of a core.
fn cpu_milli(cores: &str) -> Result<u64, InvalidValue> {
    let number = cores.parse::<f64>().ok().filter(|number| (0.0..=CORES_MAX).contains(number));
    let number = number.ok_or_else(|| InvalidValue::new("number of cores", cores, "0.5"))?;
    Ok((number * 1_000.0).round() as u64)
}

/// The number of cores, such as 0.5.
pub(crate) fn cores(cpu_milli: u64) -> f64 {
    cpu_milli as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_removes_what_a_task_had() {
        let mut spec = TaskSpec::new();
        for bytes in [7, 0] {
            Resources { memory: Some(bytes), ..Resources::default() }.put(&mut spec);
            assert_eq!(
                (spec.get_resources().memory_bytes, spec.get_limits().memory_bytes),
                (bytes, bytes)
            );
        }
    }

    #[test]
    fn cores_are_counted_in_thousandths() {
        assert_eq!(cpu_milli("0.5"), Ok(500));
        assert_eq!(cpu_milli("4"), Ok(4_000));
        for wrong in ["", "-1", "half", "NaN", "1e9"] {
            assert!(cpu_milli(wrong).is_err(), "{wrong}");
        }
        assert_eq!(Resources::default().message(), None);
    }
}
