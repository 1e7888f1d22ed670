//! The keys of a job file. docs/reference/job-files.md explains them; a test compares both. The
//! cluster checks what the values may be.

use std::collections::BTreeMap;

use raftgrid_config::{InvalidValue, duration, size};
use raftgrid_proto::v1;
use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use toml::Value;

/// Tables of a section that have only text.
pub(crate) const TEXT_TABLES: [&str; 3] = ["env", "constraints", "labels"];
/// Lists of a section that have only text.
const TEXT_LISTS: [&str; 4] = ["argv", "args", "resume_args", "sites"];

/// Returns the keys from the section on. A step of a dag has the same sections as a file.
pub(crate) fn within_step(keys: &[String]) -> &[String] {
    match keys {
        [dag, _, rest @ ..] if dag == "dag" => rest,
        _ => keys,
    }
}

/// Whether a number under these keys is meant as text, so that `3.10` must not become `3.1`.
pub(crate) fn is_text(keys: &[String]) -> bool {
    let [section, key, ..] = within_step(keys) else { return false };
    section != "sweep" && TEXT_TABLES.iter().chain(&TEXT_LISTS).any(|name| name == key)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct File {
    pub(crate) name: Option<String>,
    #[serde(rename = "type")]
    pub(crate) job_type: String,
    pub(crate) folder: Option<String>,
    pub(crate) task: Option<Task>,
    pub(crate) command: Option<Command>,
    pub(crate) python: Option<Python>,
    pub(crate) torchrun: Option<Torchrun>,
    pub(crate) matmul: Option<Matmul>,
    pub(crate) train: Option<Train>,
    pub(crate) dag: Option<BTreeMap<String, DagTask>>,
    pub(crate) array: Option<Array>,
    pub(crate) sweep: Option<BTreeMap<String, Vec<AnyValue>>>,
    pub(crate) gang: Option<Gang>,
    pub(crate) schedule: Option<Schedule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Task {
    pub(crate) cpus: Cores,
    pub(crate) memory: Bytes,
    pub(crate) memory_limit: Option<Bytes>,
    pub(crate) gpus: Option<u32>,
    pub(crate) slots: u32,
    pub(crate) priority: i32,
    pub(crate) queue: String,
    pub(crate) preemptible: bool,
    pub(crate) max_retries: Option<u32>,
    pub(crate) start_timeout: Milliseconds,
    pub(crate) run_timeout: Milliseconds,
    pub(crate) queue_ttl: Milliseconds,
    pub(crate) deadline_unix_ms: u64,
    pub(crate) constraints: BTreeMap<String, Text>,
    pub(crate) require: Vec<String>,
    pub(crate) prefer: Vec<String>,
    pub(crate) labels: BTreeMap<String, Text>,
    pub(crate) preferred_nodes: Vec<String>,
    pub(crate) spread_over: String,
    pub(crate) env: BTreeMap<String, Text>,
    pub(crate) secrets: Vec<String>,
    pub(crate) image: String,
    pub(crate) requirements: Option<Requirements>,
    pub(crate) outputs: Vec<String>,
    pub(crate) optional_outputs: Vec<String>,
    pub(crate) checkpoints: Option<String>,
    pub(crate) resume_args: Vec<Text>,
    pub(crate) checkpoint_marker: String,
    pub(crate) checkpoint_pattern: String,
    pub(crate) checkpoint_quiet: Milliseconds,
    pub(crate) checkpoint_keep_every: u32,
    pub(crate) resizable: bool,
    pub(crate) on_disconnect: String,
    pub(crate) depends_on: Vec<Dependency>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected the path of a file, or a list of packages")]
pub(crate) enum Requirements {
    File(String),
    Lines(Vec<String>),
}

// The sections of the types with one task become the JSON of that task.

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Command {
    argv: Vec<Text>,
    env: Option<BTreeMap<String, Text>>,
    stdin: Option<String>,
    inputs: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Python {
    script: Option<String>,
    code: Option<String>,
    args: Option<Vec<Text>>,
    env: Option<BTreeMap<String, Text>>,
    stdin: Option<String>,
    config: Option<AnyValue>,
    inputs: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Torchrun {
    script: String,
    args: Option<Vec<Text>>,
    env: Option<BTreeMap<String, Text>>,
    inputs: Option<BTreeMap<String, String>>,
    nnodes: Option<Text>,
    nproc_per_node: Option<u32>,
    max_restarts: Option<u32>,
    rdzv_conf: Option<String>,
    local_addr: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Matmul {
    pub(crate) n: u32,
    #[serde(default)]
    pub(crate) seed: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Train {
    pub(crate) script: String,
    pub(crate) shards: u32,
    pub(crate) trainers: Option<u32>,
    #[serde(default)]
    pub(crate) spares: u32,
    #[serde(default)]
    pub(crate) elastic: bool,
    pub(crate) rounds: Option<u64>,
    #[serde(default)]
    pub(crate) args: Vec<Text>,
    pub(crate) config: Option<AnyValue>,
    pub(crate) inputs: Option<BTreeMap<String, String>>,
    #[serde(default)]
    pub(crate) seed: u64,
    pub(crate) verify: Option<f64>,
    #[serde(default)]
    pub(crate) norm_limit: f64,
    #[serde(default)]
    pub(crate) retain_rounds: u64,
    #[serde(default)]
    pub(crate) quorum: u32,
    #[serde(default)]
    pub(crate) round_deadline: Milliseconds,
    #[serde(default)]
    pub(crate) min_contributions: u32,
    #[serde(default)]
    pub(crate) extensions_max: u32,
    #[serde(default)]
    pub(crate) on_shortfall: String,
    #[serde(default)]
    pub(crate) platform: String,
    #[serde(default)]
    pub(crate) openblas_coretype: String,
    #[serde(default)]
    pub(crate) private: bool,
    #[serde(default)]
    pub(crate) processes: u32,
    #[serde(default)]
    pub(crate) from: String,
    #[serde(default)]
    pub(crate) keep_bytes: Bytes,
    #[serde(default)]
    pub(crate) tolerance: f64,
    #[serde(default)]
    pub(crate) sites: Vec<Text>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DagTask {
    #[serde(rename = "type")]
    pub(crate) job_type: String,
    #[serde(default)]
    pub(crate) depends_on: Vec<Dependency>,
    pub(crate) task: Option<Task>,
    pub(crate) command: Option<Command>,
    pub(crate) python: Option<Python>,
    pub(crate) matmul: Option<Matmul>,
    pub(crate) train: Option<Train>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Array {
    pub(crate) count: u32,
    pub(crate) max_parallel: u32,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Gang {
    pub(crate) min: u32,
    pub(crate) max: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Schedule {
    pub(crate) cron: String,
    #[serde(default)]
    pub(crate) time_zone: String,
    #[serde(default)]
    pub(crate) overlap: Overlap,
    #[serde(default)]
    pub(crate) catch_up: CatchUp,
    #[serde(default)]
    pub(crate) paused: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Overlap {
    #[default]
    Forbid,
    Allow,
    Replace,
}

impl From<Overlap> for v1::Overlap {
    fn from(overlap: Overlap) -> Self {
        match overlap {
            Overlap::Forbid => Self::OVERLAP_FORBID,
            Overlap::Allow => Self::OVERLAP_ALLOW,
            Overlap::Replace => Self::OVERLAP_REPLACE,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CatchUp {
    #[default]
    None,
    Last,
    All,
}

impl From<CatchUp> for v1::CatchUp {
    fn from(catch_up: CatchUp) -> Self {
        match catch_up {
            CatchUp::None => Self::CATCH_UP_NONE,
            CatchUp::Last => Self::CATCH_UP_LAST,
            CatchUp::All => Self::CATCH_UP_ALL,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected \"TASK\" or { task = \"TASK\", when = \"completed, failed or ended\" }"
)]
pub(crate) enum Dependency {
    Task(String),
    Condition {
        task: String,
        #[serde(default)]
        when: When,
    },
}

impl Dependency {
    pub(crate) fn into_parts(self) -> (String, v1::Condition) {
        match self {
            Self::Task(task) => (task, v1::Condition::WHEN_COMPLETED),
            Self::Condition { task, when: When::Completed } => {
                (task, v1::Condition::WHEN_COMPLETED)
            }
            Self::Condition { task, when: When::Failed } => (task, v1::Condition::WHEN_FAILED),
            Self::Condition { task, when: When::Ended } => (task, v1::Condition::WHEN_ENDED),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum When {
    #[default]
    Completed,
    Failed,
    Ended,
}

/// Text, or a number or flag as text.
#[derive(Debug, Serialize)]
pub(crate) struct Text(pub(crate) String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(Self(text)),
            value @ (Value::Integer(_) | Value::Float(_) | Value::Boolean(_)) => {
                Ok(Self(value.to_string()))
            }
            other => Err(Error::custom(format!("expected text, found {}", other.type_str()))),
        }
    }
}

/// Cores in thousandths.
#[derive(Debug, Default)]
pub(crate) struct Cores(pub(crate) u64);

impl<'de> Deserialize<'de> for Cores {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let cores = f64::deserialize(deserializer)?;
        if cores >= 0.0 {
            Ok(Self((cores * 1_000.0).round() as u64))
        } else {
            Err(Error::custom(format!("expected a number of cores, found {cores}")))
        }
    }
}

/// A duration: text such as `"10m"`, or a number of seconds.
#[derive(Debug, Default)]
pub(crate) struct Milliseconds(pub(crate) u64);

impl<'de> Deserialize<'de> for Milliseconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        as_in_flags(deserializer, duration::parse_ms).map(Self)
    }
}

/// A size: text such as `"512MiB"`.
#[derive(Debug, Default)]
pub(crate) struct Bytes(pub(crate) u64);

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        as_in_flags(deserializer, size::parse).map(Self)
    }
}

fn as_in_flags<'de, D: Deserializer<'de>>(
    deserializer: D,
    parse: fn(&str) -> Result<u64, InvalidValue>,
) -> Result<u64, D::Error> {
    let Text(text) = Text::deserialize(deserializer)?;
    parse(&text).map_err(Error::custom)
}

/// Any value that JSON can contain. Dates become text.
#[derive(Debug, Serialize)]
pub(crate) struct AnyValue(pub(crate) Json);

impl<'de> Deserialize<'de> for AnyValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        json(Value::deserialize(deserializer)?).map(Self)
    }
}

fn json<E: Error>(value: Value) -> Result<Json, E> {
    Ok(match value {
        Value::String(text) => text.into(),
        Value::Integer(number) => number.into(),
        Value::Float(number) if number.is_finite() => number.into(),
        Value::Float(number) => return Err(E::custom(format!("JSON can't contain {number}"))),
        Value::Boolean(flag) => flag.into(),
        Value::Datetime(date) => date.to_string().into(),
        Value::Array(list) => Json::Array(list.into_iter().map(json).collect::<Result<_, E>>()?),
        Value::Table(table) => Json::Object(
            table
                .into_iter()
                .map(|(key, value)| Ok((key, json::<E>(value)?)))
                .collect::<Result<_, E>>()?,
        ),
    })
}
