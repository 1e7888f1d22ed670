//! Parses and checks the JSON of tasks (`task_data`). Pure functions. Every error is one line.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use raftgrid_proto::exit_code;
use raftgrid_proto::limits::MATMUL_N_MAX;
use raftgrid_proto::task_types::TASK_TYPES;
use serde::Deserialize;

use super::gang::Place;
use crate::executor::Exit;
use crate::limits::INPUTS_MAX;

/// Why a task cannot be started.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{reason}")]
pub struct SetupError {
    /// See `exit_code`.
    pub code: i32,
    /// One line: the cause and the next step.
    pub reason: String,
}

impl SetupError {
    pub(crate) fn new(code: i32, reason: impl Into<String>) -> Self {
        Self { code, reason: super::output::one_line(&reason.into()) }
    }

    pub(crate) fn exit(self) -> Exit {
        let node_failed = match self.code {
            exit_code::OS | exit_code::CANNOT_RUN | exit_code::NOT_FOUND => true,
            // USAGE, DATA and NO_INPUT are failures of the task. TRY_AGAIN is retried anyway.
            _ => false,
        };
        Exit { code: self.code, reason: self.reason, node_failed, ..Exit::default() }
    }
}

/// `command`: {"argv": […], "env": {…}, "stdin": "…"}.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct CommandWorkload {
    /// Program and arguments.
    pub argv: Vec<String>,
    /// Added to the environment.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Standard input; empty if there is none.
    #[serde(default)]
    pub stdin: Option<String>,
    /// As in `PythonWorkload`.
    #[serde(default)]
    pub inputs: BTreeMap<String, String>,
}

/// `python`: {"script": "x.py", "args": […]} or {"code": "…"};
/// `train`: {"script": "x.py", "args": […], "config": {…}}.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub struct PythonWorkload {
    /// Path in the bundle, or an absolute path if there is no bundle.
    #[serde(default)]
    pub script: String,
    /// Source code to run instead of a script.
    #[serde(default)]
    pub code: String,
    #[serde(default)]
    pub args: Vec<String>,
    /// Added to the environment.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Standard input; empty if there is none.
    #[serde(default)]
    pub stdin: Option<String>,
    /// Passed to the script as RAFTGRID_CONFIG.
    #[serde(default)]
    pub config: Option<serde_json::Value>,
    /// Whether this trainer creates model 0.
    #[serde(default)]
    pub init: bool,
    /// Artifacts by their paths in the working folder, and in the folder RAFTGRID_INPUTS.
    #[serde(default)]
    pub inputs: BTreeMap<String, String>,
    /// Parameters of an element of a sweep.
    #[serde(default)]
    pub parameters: serde_json::Map<String, serde_json::Value>,
}

/// `matmul`: {"n": 512, "seed": 7}.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct MatmulWorkload {
    /// The matrices are n × n.
    pub n: usize,
    /// Seed of both matrices.
    #[serde(default)]
    pub seed: u64,
}

/// `torchrun`: {"script": "x.py", "args": […], "nnodes": "2:4", "nproc_per_node": 1,
/// "max_restarts": 3}.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub struct TorchrunWorkload {
    /// The script that each process runs.
    #[serde(flatten)]
    pub python: PythonWorkload,
    /// Number of nodes, or MIN:MAX. The default is the size of the gang.
    #[serde(default)]
    pub nnodes: Option<String>,
    #[serde(default = "one")]
    pub nproc_per_node: u32,
    /// How often torchrun may restart the group of processes.
    #[serde(default)]
    pub max_restarts: u32,
    /// More options of the rendezvous: KEY=VALUE,…
    #[serde(default)]
    pub rdzv_conf: String,
    /// Address at which other nodes reach this one. The default is the worker's.
    #[serde(default)]
    pub local_addr: String,
}

fn one() -> u32 {
    1
}

impl TorchrunWorkload {
    /// Returns the command line. `python` has the interpreter, the script and its arguments;
    /// `meeting` is the rendezvous id.
    pub(crate) fn argv(&self, python: Vec<String>, nodes: u32, meeting: &str) -> Vec<String> {
        let mut python = python.into_iter();
        let nnodes = self.nnodes.clone().unwrap_or_else(|| nodes.to_string());
        let options = [
            ("--nnodes", nnodes),
            ("--nproc-per-node", self.nproc_per_node.to_string()),
            ("--max-restarts", self.max_restarts.to_string()),
            ("--rdzv-backend", "raftgrid".to_owned()),
            ("--rdzv-id", meeting.to_owned()),
            ("--rdzv-conf", self.rdzv_conf.clone()),
            ("--local-addr", self.local_addr.clone()),
        ];
        let options = options.into_iter().filter(|(_, value)| !value.is_empty());
        let options = options.map(|(name, value)| format!("{name}={value}"));
        // This module registers raftgrid's rendezvous and runs torchrun. It works even if the
        // package is only on the path, not installed.
        let module = ["-m", "raftgrid.torchrun"].map(str::to_owned);
        python.next().into_iter().chain(module).chain(options).chain(python).collect()
    }

    /// Returns the command line for a task with a checkpoint folder. Each node gets its rank in the
    /// gang, and the `launcher` restarts nothing by itself, because that would skip the restore.
    pub(crate) fn argv_with_fixed_ranks(
        &self,
        mut python: Vec<String>,
        launcher: &Path,
        place: &Place,
        port: u16,
    ) -> Vec<String> {
        // The launcher needs none of the task's packages or paths.
        let words = [
            "-IS".to_owned(),
            launcher.display().to_string(),
            place.world_size.to_string(),
            place.rank.to_string(),
            self.nproc_per_node.to_string(),
            place.master_address.clone(),
            port.to_string(),
        ];
        python.splice(1..1, words);
        python
    }
}

/// What a task runs.
#[derive(Clone, Debug, PartialEq)]
pub enum Workload {
    Command(CommandWorkload),
    Python(PythonWorkload),
    Matmul(MatmulWorkload),
    /// A trainer of a train job.
    Train(PythonWorkload),
    /// An agent of torchrun, which is one node of an elastic job.
    Torchrun(TorchrunWorkload),
}

impl Workload {
    /// Returns the script, if the task is Python code that needs the package raftgrid.
    pub(crate) fn python(&self) -> Option<&PythonWorkload> {
        match self {
            Self::Python(python) | Self::Train(python) => Some(python),
            Self::Torchrun(torchrun) => Some(&torchrun.python),
            Self::Command(_) | Self::Matmul(_) => None,
        }
    }

    /// Returns the artifacts by their paths.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = (&String, &String)> {
        let of_command =
            if let Self::Command(command) = self { Some(&command.inputs) } else { None };
        self.python().map(|python| &python.inputs).or(of_command).into_iter().flatten()
    }
}

/// Parses the JSON of a task.
pub fn plan(task_type: &str, task_data: &[u8]) -> Result<Workload, SetupError> {
    let plan = match task_type {
        "command" => Workload::Command(parse(task_data)?),
        "python" => Workload::Python(with_parameters(parse(task_data)?)),
        "matmul" => Workload::Matmul(parse(task_data)?),
        "train" => Workload::Train(with_parameters(parse(task_data)?)),
        "torchrun" => Workload::Torchrun(parse(task_data)?),
        other => {
            let reason =
                format!("unknown task type `{other}`; this worker knows {}", TASK_TYPES.join(", "));
            return Err(SetupError::new(exit_code::USAGE, reason));
        }
    };
    check(&plan)?;
    Ok(plan)
}

/// Adds the parameters of a sweep's element to the script's configuration. They override the job's
/// values.
fn with_parameters(mut plan: PythonWorkload) -> PythonWorkload {
    if plan.parameters.is_empty() {
        return plan;
    }
    let mut config = match plan.config.take() {
        Some(serde_json::Value::Object(config)) => config,
        Some(_) | None => serde_json::Map::new(),
    };
    config.extend(std::mem::take(&mut plan.parameters));
    plan.config = Some(config.into());
    plan
}

fn parse<T: for<'a> Deserialize<'a>>(task_data: &[u8]) -> Result<T, SetupError> {
    serde_json::from_slice(task_data).map_err(|error| {
        SetupError::new(
            exit_code::DATA,
            format!("task_data is not the JSON that is expected: {error}"),
        )
    })
}

fn invalid(reason: impl std::fmt::Display) -> SetupError {
    SetupError::new(exit_code::DATA, format!("task_data: {reason}"))
}

fn check(plan: &Workload) -> Result<(), SetupError> {
    match plan {
        Workload::Command(command) => match command.argv.first() {
            Some(program) if !program.is_empty() => {
                check_inputs(&command.inputs)?;
                no_zero_bytes(command.argv.iter(), &command.env)
            }
            _ => Err(invalid("argv: the program is missing")),
        },
        Workload::Train(train) if train.script.is_empty() => Err(invalid("script is missing")),
        Workload::Python(python) | Workload::Train(python) => {
            if python.script.is_empty() == python.code.is_empty() {
                return Err(invalid("either script or code must be given"));
            }
            check_inputs(&python.inputs)?;
            no_zero_bytes(python.args.iter().chain([&python.script]), &python.env)
        }
        Workload::Torchrun(torchrun) => {
            if torchrun.nproc_per_node == 0 {
                return Err(invalid("nproc_per_node must be at least 1"));
            }
            check(&Workload::Python(torchrun.python.clone()))
        }
        Workload::Matmul(matmul) => match matmul.n {
            1..=MATMUL_N_MAX => Ok(()),
            n => Err(invalid(format!("n is {n}; it must be 1 to {MATMUL_N_MAX}"))),
        },
    }
}

fn check_inputs(inputs: &BTreeMap<String, String>) -> Result<(), SetupError> {
    if inputs.len() > INPUTS_MAX {
        return Err(invalid(format!(
            "inputs: {} files, but at most {INPUTS_MAX} are allowed",
            inputs.len()
        )));
    }
    if let Some((name, _)) = inputs.iter().find(|(_, artifact)| artifact.is_empty()) {
        return Err(invalid(format!("inputs: `{}` names no artifact", name.escape_default())));
    }
    let paths = raftgrid_proto::inputs::check_paths(inputs.keys().map(String::as_str));
    paths.map_err(|why| invalid(format!("inputs: {why}")))
}

/// The operating system accepts no zero bytes in arguments and environment.
fn no_zero_bytes<'a>(
    mut args: impl Iterator<Item = &'a String>,
    env: &BTreeMap<String, String>,
) -> Result<(), SetupError> {
    if args.any(|argument| argument.contains('\0')) {
        return Err(invalid("an argument has a zero byte"));
    }
    let bad = |key: &str| key.is_empty() || key.contains(['=', '\0']);
    match env.iter().find(|(key, value)| bad(key) || value.contains('\0')) {
        Some((key, _)) => {
            Err(invalid(format!("env: `{}` is not a valid variable", key.escape_default())))
        }
        None => Ok(()),
    }
}

/// Returns the path of a script. It must be in the bundle, or absolute if there is no bundle.
pub fn script_path(script: &str, bundle: Option<&Path>) -> Result<PathBuf, SetupError> {
    let missing = |reason: String| SetupError::new(exit_code::NO_INPUT, reason);
    let relative = Path::new(script);
    let Some(bundle) = bundle else {
        return match (relative.is_absolute(), relative.is_file()) {
            (true, true) => Ok(relative.to_owned()),
            (true, false) => {
                Err(missing(format!("script `{script}` does not exist on this worker")))
            }
            (false, _) => Err(missing(format!(
                "script `{script}` needs a bundle; or give its absolute path on the workers, or \
                 its source as `code`"
            ))),
        };
    };
    let inside =
        relative.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    let path = bundle.join(relative);
    if !inside {
        return Err(missing(format!("script `{script}` is not a path inside the bundle")));
    }
    if path.is_file() {
        return Ok(path);
    }
    Err(missing(format!("script `{script}` is not in the bundle, which has {}", top_of(bundle))))
}

fn top_of(folder: &Path) -> String {
    const NAMES_MAX: usize = 8;
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    match (names.is_empty(), more) {
        (true, _) => "no files".to_owned(),
        (false, 0) => names.join(", "),
        (false, more) => format!("{} and {more} more", names.join(", ")),
    }
}

/// Converts the error of a step that prepares a task. `what` is a verb with its object.
pub(crate) fn os_error(what: &str) -> impl Fn(std::io::Error) -> SetupError + '_ {
    move |error| SetupError::new(exit_code::OS, format!("failed to {what} on this worker: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torchrun_task_runs_an_agent_with_its_rendezvous_id() {
        let data =
            br#"{"script":"a.py","nnodes":"1:4","nproc_per_node":2,"rdzv_conf":"join_timeout=9"}"#;
        let Ok(Workload::Torchrun(torchrun)) = plan("torchrun", data) else {
            panic!("it is well formed")
        };
        let python = ["python3", "/code/a.py", "--lr"].map(str::to_owned).to_vec();
        let argv = torchrun.argv(python.clone(), 8, "job.3").join(" ");
        let wanted = "python3 -m raftgrid.torchrun --nnodes=1:4 --nproc-per-node=2 \
                      --max-restarts=0 --rdzv-backend=raftgrid --rdzv-id=job.3 \
                      --rdzv-conf=join_timeout=9 /code/a.py --lr";
        assert_eq!(argv, wanted);
        let Ok(Workload::Torchrun(plain)) = plan("torchrun", br#"{"script":"a.py"}"#) else {
            panic!("it is well formed")
        };
        assert!(plain.argv(python, 8, "t.1").join(" ").contains("--nnodes=8 --nproc-per-node=1"));
        assert!(plan("torchrun", br#"{"script":"a.py","nproc_per_node":0}"#).is_err());
        assert!(plan("torchrun", br#"{}"#).is_err());
    }

    #[test]
    fn each_type_is_read() {
        let command = plan("command", br#"{"argv":["echo","hi"],"env":{"A":"1"},"stdin":"x"}"#)
            .expect("valid");
        assert!(matches!(
            command,
            Workload::Command(command)
                if command.argv == ["echo", "hi"] && command.env["A"] == "1"
        ));
        assert!(matches!(plan("python", br#"{"code":"print(1)"}"#), Ok(Workload::Python(_))));
        assert!(matches!(
            plan("train", br#"{"script":"a.py","args":["--x"],"other":1}"#),
            Ok(Workload::Train(_))
        ));
        assert_eq!(
            plan("matmul", br#"{"n":4,"seed":2}"#),
            Ok(Workload::Matmul(MatmulWorkload { n: 4, seed: 2 }))
        );
        for task_type in TASK_TYPES {
            let code = plan(task_type, b"{}").expect_err("something is missing").code;
            assert_eq!(code, exit_code::DATA, "{task_type}");
        }
    }

    #[test]
    fn parameters_of_an_element_are_in_its_configuration() {
        let data =
            br#"{"array_index":1,"parameters":{"lr":0.1},"script":"a.py","config":{"lr":1,"n":2}}"#;
        let Workload::Python(python) = plan("python", data).expect("valid") else {
            panic!("it is python")
        };
        assert_eq!(python.config, Some(serde_json::json!({"lr": 0.1, "n": 2})));
    }

    #[test]
    fn each_mistake_is_one_line_that_names_it() {
        let cases: [(&str, &[u8], i32, &str); 13] = [
            (
                "python",
                br#"{"code":"1","inputs":{"../x":"7"}}"#,
                exit_code::DATA,
                "`../x` must be a path inside",
            ),
            (
                "train",
                br#"{"script":"a.py","inputs":{"/tmp/x":"7"}}"#,
                exit_code::DATA,
                "`/tmp/x` must be a path inside",
            ),
            ("python", br#"{"code":"1","inputs":{"x":""}}"#, exit_code::DATA, "names no artifact"),
            ("matmul", b"{}", exit_code::DATA, "missing field"),
            ("rust", b"{}", exit_code::USAGE, "unknown task type `rust`"),
            ("command", b"{", exit_code::DATA, "EOF"),
            ("command", b"{}", exit_code::DATA, "argv"),
            ("command", br#"{"argv":[]}"#, exit_code::DATA, "the program is missing"),
            ("command", br#"{"argv":["a\u0000b"]}"#, exit_code::DATA, "zero byte"),
            ("command", br#"{"argv":["a"],"env":{"A=B":"1"}}"#, exit_code::DATA, "A=B"),
            (
                "python",
                br#"{"script":"a.py","code":"1"}"#,
                exit_code::DATA,
                "either script or code",
            ),
            ("train", br#"{"args":[]}"#, exit_code::DATA, "script is missing"),
            ("matmul", br#"{"n":0}"#, exit_code::DATA, "n is 0"),
        ];
        for (task_type, task_data, code, part) in cases {
            let error = plan(task_type, task_data).expect_err(part);
            assert_eq!(error.code, code, "{error}");
            assert!(error.reason.contains(part) && !error.reason.contains('\n'), "{error}");
        }
    }

    #[test]
    fn scripts_outside_the_bundle_are_refused_and_the_error_for_a_missing_one_lists_the_files() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("a.py"), "").expect("writable");
        assert_eq!(script_path("a.py", Some(folder.path())), Ok(folder.path().join("a.py")));
        for outside in ["../a.py", "/etc/passwd", "x/../../a.py"] {
            assert!(script_path(outside, Some(folder.path())).is_err(), "{outside}");
        }
        let error = script_path("b.py", Some(folder.path())).expect_err("missing");
        assert_eq!(
            (error.code, error.reason.as_str()),
            (66, "script `b.py` is not in the bundle, which has a.py")
        );
        assert!(
            script_path("a.py", None).expect_err("no bundle").reason.contains("needs a bundle")
        );
    }
}
