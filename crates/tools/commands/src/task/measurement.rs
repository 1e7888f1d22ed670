//! What an attempt uses, for people and as JSON.

use indicatif::HumanBytes;
use raftgrid_proto::v1::Measurement;
use serde_json::{Value, json};

/// Omits what wasn't measured.
pub(crate) fn text(measurement: Option<&Measurement>) -> String {
    let Some(it) = measurement else { return String::new() };
    let mut parts = vec![format!("{:.1} s of processor time", it.cpu_ms as f64 / 1_000.0)];
    parts.extend(
        (it.memory_peak_bytes > 0)
            .then(|| format!("up to {} of memory", HumanBytes(it.memory_peak_bytes))),
    );
    if it.gpu_samples > 0 {
        parts.push(format!("GPU load {} %", it.gpu_mean_percent));
        parts.push(format!("up to {} of GPU memory", HumanBytes(it.gpu_memory_peak_bytes)));
    }
    parts.join(", ")
}

pub(crate) fn json(measurement: Option<&Measurement>) -> Value {
    let Some(it) = measurement else { return Value::Null };
    let of_gpus = |value: u64| (it.gpu_samples > 0).then_some(value);
    json!({
        "cpu_ms": it.cpu_ms,
        "memory_bytes": it.memory_bytes,
        "memory_peak_bytes": it.memory_peak_bytes,
        "gpu_percent": of_gpus(it.gpu_percent.into()),
        "gpu_mean_percent": of_gpus(it.gpu_mean_percent.into()),
        "gpu_memory_bytes": of_gpus(it.gpu_memory_bytes),
        "gpu_memory_peak_bytes": of_gpus(it.gpu_memory_peak_bytes),
    })
}
