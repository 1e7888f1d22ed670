//! Describes this machine and its load, from /proc.

use raftgrid_proto::task_types::TASK_TYPES;
use raftgrid_proto::v1::{Gpu, Label, Node, Resources};

use super::engine::Engine;
use super::offer;
use crate::config::WorkerConfig;

/// Returns the description that the worker registers with.
pub(crate) fn describe(config: &WorkerConfig, gpus: &[super::gpu_device::Gpu]) -> Node {
    let mut capacity = Resources::new();
    capacity.set_cpu_milli(offer::cpu_milli(config.cpu_milli));
    capacity.set_memory_bytes(
        memory().map_or(0, |(total, _)| offer::memory_bytes(config.memory_bytes, total)),
    );
    capacity.set_slots(config.slots_or_cores());
    capacity.set_gpus(u32::try_from(gpus.len()).unwrap_or(u32::MAX));
    let mut node = Node::new();
    node.set_node_id(config.node_id.clone());
    node.set_address(config.address.clone());
    node.set_accepted_groups(config.accepted_groups.clone().into());
    node.set_container_engine(config.engine.map(Engine::name).unwrap_or_default().to_owned());
    node.set_stop_grace_ms(config.stop_grace_ms);
    node.set_cloud_provider(config.cloud_provider.clone());
    node.set_region(config.region.clone());
    node.set_labels(labels(config));
    node.set_gpus(gpus.iter().map(gpu).collect());
    node.set_has_broken_gpus(config.has_broken_gpus && gpus.is_empty());
    node.set_capacity(capacity);
    node.set_version(config.version.clone());
    node.set_unable(config.unable.iter().cloned().collect());
    node.set_task_types(TASK_TYPES.iter().map(|name| (*name).to_owned()).collect());
    node
}

fn gpu(gpu: &super::gpu_device::Gpu) -> Gpu {
    Gpu {
        id: gpu.id.clone(),
        model: gpu.model.clone(),
        memory_bytes: gpu.memory_bytes,
        ..Gpu::default()
    }
}

/// The configured labels, plus `arch` and `os` unless the configuration sets them.
fn labels(config: &WorkerConfig) -> protobuf::RepeatedField<Label> {
    let mut labels = config.labels.clone();
    for (key, value) in [("arch", std::env::consts::ARCH), ("os", std::env::consts::OS)] {
        if !labels.iter().any(|label| label.get_key() == key) {
            labels.push(Label { key: key.to_owned(), value: value.to_owned(), ..Label::default() });
        }
    }
    labels.into()
}

/// Returns (total, available) memory in bytes.
fn memory() -> Option<(u64, u64)> {
    parse_meminfo(&std::fs::read_to_string("/proc/meminfo").ok()?)
}

fn parse_meminfo(meminfo: &str) -> Option<(u64, u64)> {
    let field = |name: &str| -> Option<u64> {
        let rest = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        rest.trim_start_matches(':')
            .split_ascii_whitespace()
            .next()?
            .parse::<u64>()
            .ok()
            .map(|kib| kib * 1024)
    };
    Some((field("MemTotal")?, field("MemAvailable")?))
}

/// Returns (busy, total) clock ticks of all cores since boot.
fn parse_cpu_ticks(stat: &str) -> Option<(u64, u64)> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let ticks: Vec<u64> =
        line.split_ascii_whitespace().take(8).map_while(|word| word.parse().ok()).collect();
    let all = ticks.iter().sum::<u64>();
    let idle = ticks.get(3)? + ticks.get(4)?;
    Some((all - idle, all))
}

/// CPU and memory usage.
#[derive(Default)]
pub(crate) struct Usage {
    last: (u64, u64),
}

impl Usage {
    /// Returns the share of CPU used since the last call and the share of memory in use. Both are 0
    /// to 1, and 0 if they can't be read.
    pub(crate) fn now(&mut self) -> (f64, f64) {
        let ticks = std::fs::read_to_string("/proc/stat")
            .ok()
            .and_then(|stat| parse_cpu_ticks(&stat))
            .unwrap_or(self.last);
        let busy = ticks.0.saturating_sub(self.last.0);
        let all = ticks.1.saturating_sub(self.last.1);
        self.last = ticks;
        let processor = if all == 0 { 0.0 } else { (busy as f64 / all as f64).clamp(0.0, 1.0) };
        let memory =
            memory().map_or(0.0, |(total, available)| 1.0 - available as f64 / total.max(1) as f64);
        (processor, memory.clamp(0.0, 1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_has_gpus_and_labels() {
        let mut config = WorkerConfig::new("n", "/d", "/s");
        config.gpus = crate::machine::gpus::simulated(2, "H100", 80 << 30).expect("a few");
        config.labels.push(Label {
            key: "os".to_owned(),
            value: "mine".to_owned(),
            ..Label::default()
        });
        let node = describe(&config, &config.gpus);
        assert_eq!((node.get_capacity().get_gpus(), node.get_gpus()[1].get_model()), (2, "H100"));
        let label = |key: &str| {
            node.get_labels().iter().find(|it| it.get_key() == key).map(|it| it.get_value())
        };
        assert_eq!((label("arch"), label("os")), (Some(std::env::consts::ARCH), Some("mine")));
    }

    #[test]
    fn files_in_proc_are_parsed() {
        let meminfo = "MemTotal:       1000 kB\nMemFree:  1 kB\nMemAvailable:    250 kB\n";
        assert_eq!(parse_meminfo(meminfo), Some((1_024_000, 256_000)));
        let stat = "cpu  10 20 30 400 50 6 7 8 900 1000\ncpu0 1 2\n";
        assert_eq!(parse_cpu_ticks(stat), Some((81, 531)));
        assert_eq!(parse_cpu_ticks("nonsense"), None);
    }
}
