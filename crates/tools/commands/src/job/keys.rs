//! The keys of a job file. docs/reference/job-files.md explains them; a test compares both. The
//! cluster checks what the values may be.

use std::collections::BTreeMap;

use raftgrid_config::{duration, size, InvalidValue};
use raftgrid_proto::v1;
use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use toml::Value;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    pub(super) name: Option<String>,
    #[serde(rename = "type")]
    pub(super) job_type: String,
    pub(super) folder: Option<String>,
    pub(super) task: Option<Task>,
    pub(super) command: Option<Command>,
    pub(super) python: Option<Python>,
    pub(super) eval: Option<Eval>,
    pub(super) torchrun: Option<Torchrun>,
    pub(super) matmul: Option<Matmul>,
    pub(super) train: Option<Train>,
    pub(super) dag: Option<BTreeMap<String, DagTask>>,
    pub(super) array: Option<Array>,
    pub(super) sweep: Option<BTreeMap<String, Vec<AnyValue>>>,
    pub(super) gang: Option<Gang>,
    pub(super) schedule: Option<Schedule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Task {
    pub(super) cpu: Cores,
    pub(super) memory: Bytes,
    pub(super) memory_limit: Option<Bytes>,
    pub(super) gpus: u32,
    pub(super) slots: u32,
    pub(super) priority: i32,
    pub(super) queue: String,
    pub(super) preemptible: bool,
    pub(super) max_retries: Option<u32>,
    pub(super) start_timeout: Milliseconds,
    pub(super) run_timeout: Milliseconds,
    pub(super) queue_ttl: Milliseconds,
    pub(super) deadline_unix_ms: u64,
    pub(super) constraints: BTreeMap<String, Text>,
    pub(super) preferred_nodes: Vec<String>,
    pub(super) spread_over: String,
    pub(super) env: BTreeMap<String, Text>,
    pub(super) requirements: Vec<String>,
    pub(super) outputs: Vec<String>,
    pub(super) on_disconnect: String,
    pub(super) depends_on: Vec<Dependency>,
}

// The sections of the types with one task become the JSON of that task.

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Command {
    argv: Vec<String>,
    env: Option<BTreeMap<String, Text>>,
    stdin: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Python {
    script: Option<String>,
    code: Option<String>,
    args: Option<Vec<String>>,
    env: Option<BTreeMap<String, Text>>,
    stdin: Option<String>,
    config: Option<AnyValue>,
    inputs: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Eval {
    model: String,
    script: Option<String>,
    code: Option<String>,
    args: Option<Vec<String>>,
    env: Option<BTreeMap<String, Text>>,
    config: Option<AnyValue>,
    inputs: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Torchrun {
    script: String,
    args: Option<Vec<String>>,
    env: Option<BTreeMap<String, Text>>,
    inputs: Option<BTreeMap<String, String>>,
    nnodes: Option<String>,
    nproc_per_node: Option<u32>,
    max_restarts: Option<u32>,
    rdzv_conf: Option<String>,
    local_addr: Option<String>,
}

/// `n` is for one task, the sides and `block` for tasks that multiply blocks.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Matmul {
    pub(super) n: Option<u32>,
    #[serde(default)]
    pub(super) seed: u64,
    pub(super) rows: Option<u32>,
    pub(super) inner: Option<u32>,
    pub(super) columns: Option<u32>,
    pub(super) block: Option<u32>,
    pub(super) left: Option<String>,
    pub(super) right: Option<String>,
    pub(super) check: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Train {
    pub(super) script: String,
    pub(super) shards: u32,
    pub(super) trainers: u32,
    pub(super) rounds: u64,
    #[serde(default)]
    pub(super) args: Vec<String>,
    #[serde(default)]
    pub(super) seed: u64,
    pub(super) verify: Option<f64>,
    #[serde(default)]
    pub(super) norm_limit: f64,
    #[serde(default)]
    pub(super) retain_rounds: u64,
    #[serde(default)]
    pub(super) quorum: u32,
    #[serde(default)]
    pub(super) round_deadline: Milliseconds,
    #[serde(default)]
    pub(super) min_contributions: u32,
    #[serde(default)]
    pub(super) extensions_max: u32,
    #[serde(default)]
    pub(super) on_shortfall: String,
    #[serde(default)]
    pub(super) mode: String,
    #[serde(default)]
    pub(super) staleness: u64,
    #[serde(default)]
    pub(super) pin_platform_fingerprint: bool,
    #[serde(default)]
    pub(super) openblas_coretype: String,
    #[serde(default)]
    pub(super) native_environment: bool,
    #[serde(default)]
    pub(super) private: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DagTask {
    #[serde(rename = "type")]
    pub(super) job_type: String,
    #[serde(default)]
    pub(super) depends_on: Vec<Dependency>,
    pub(super) task: Option<Task>,
    pub(super) command: Option<Command>,
    pub(super) python: Option<Python>,
    pub(super) eval: Option<Eval>,
    pub(super) matmul: Option<Matmul>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Array {
    pub(super) count: u32,
    pub(super) max_parallel: u32,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Gang {
    pub(super) min: u32,
    pub(super) max: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Schedule {
    pub(super) cron: String,
    #[serde(default)]
    pub(super) time_zone: String,
    #[serde(default)]
    pub(super) overlap: Overlap,
    #[serde(default)]
    pub(super) catch_up: CatchUp,
    #[serde(default)]
    pub(super) paused: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Overlap {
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
pub(super) enum CatchUp {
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
    expecting = "expected \"TASK\" or { task = \"TASK\", when = \"succeeded, failed or ended\" }"
)]
pub(super) enum Dependency {
    Task(String),
    Condition {
        task: String,
        #[serde(default)]
        when: When,
    },
}

impl Dependency {
    pub(super) fn into_parts(self) -> (String, v1::Condition) {
        match self {
            Self::Task(task) => (task, v1::Condition::WHEN_SUCCEEDED),
            Self::Condition { task, when: When::Succeeded } => (task, v1::Condition::WHEN_SUCCEEDED),
            Self::Condition { task, when: When::Failed } => (task, v1::Condition::WHEN_FAILED),
            Self::Condition { task, when: When::Ended } => (task, v1::Condition::WHEN_ENDED),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum When {
    #[default]
    Succeeded,
    Failed,
    Ended,
}

/// Text, or a number or flag as text.
#[derive(Debug, Serialize)]
pub(super) struct Text(pub(super) String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(Self(text)),
            value @ (Value::Integer(_) | Value::Float(_) | Value::Boolean(_)) => Ok(Self(value.to_string())),
            other => Err(Error::custom(format!("expected text, found {}", other.type_str()))),
        }
    }
}

/// Cores in thousandths.
#[derive(Debug, Default)]
pub(super) struct Cores(pub(super) u64);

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
pub(super) struct Milliseconds(pub(super) u64);

impl<'de> Deserialize<'de> for Milliseconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        as_in_flags(deserializer, duration::parse_ms).map(Self)
    }
}

/// A size: text such as `"512MiB"`, or a number of bytes.
#[derive(Debug, Default)]
pub(super) struct Bytes(pub(super) u64);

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
pub(super) struct AnyValue(pub(super) Json);

impl<'de> Deserialize<'de> for AnyValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        json(Value::deserialize(deserializer)?).map(Self).map_err(Error::custom)
    }
}

fn json(value: Value) -> Result<Json, String> {
    Ok(match value {
        Value::String(text) => text.into(),
        Value::Integer(number) => number.into(),
        Value::Float(number) if number.is_finite() => number.into(),
        Value::Float(number) => return Err(format!("JSON can't contain {number}")),
        Value::Boolean(flag) => flag.into(),
        Value::Datetime(date) => date.to_string().into(),
        Value::Array(list) => Json::Array(list.into_iter().map(json).collect::<Result<_, _>>()?),
        Value::Table(table) => {
            Json::Object(table.into_iter().map(|(key, value)| Ok((key, json(value)?))).collect::<Result<_, String>>()?)
        }
    })
}
