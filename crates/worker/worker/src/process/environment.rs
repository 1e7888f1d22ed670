//! Environment variables of a task's process.
//!
//! Later sources override earlier ones: the allowed part of the worker's environment, the task's
//! spec, the task's JSON, the reproducible settings, raftgrid's own variables.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use raftgrid_proto::platforms::PORTABLE;
use raftgrid_proto::task_variables::{is_inherited, matches};
use raftgrid_proto::v1::{Task, TaskSpec, TrainSpec};

/// Settings for equal bytes that cost no speed.
const REPRODUCIBLE: [(&str, &str); 2] =
    [("PYTHONHASHSEED", "0"), ("CUBLAS_WORKSPACE_CONFIG", ":4096:8")];

/// These limit the threads of numerical libraries.
const THREADS: [&str; 4] =
    ["OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "NUMEXPR_NUM_THREADS"];

/// Variables of the dynamic linker begin with this.
const LINKER: &str = "LD_";

/// The shim removes this from the names of variables when it starts the program.
const FOR_PROGRAM: &str = "RAFTGRID_PROGRAM_";

pub(crate) type Variables = BTreeMap<String, String>;

/// Returns the environment of this process, except variables that aren't text.
fn own() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)))
}

/// Returns the part of the worker's environment that tasks inherit. Python's output is unbuffered,
/// also below a shell, so that it is in the log at once.
pub(crate) fn inherited(pass_env: &[String]) -> Variables {
    inherited_from(own(), pass_env)
}

fn inherited_from(own: impl Iterator<Item = (String, String)>, pass_env: &[String]) -> Variables {
    let mut variables: Variables = own.filter(|(key, _)| is_inherited(key, pass_env)).collect();
    variables.entry("PYTHONUNBUFFERED".to_owned()).or_insert_with(|| "1".to_owned());
    variables
}

/// Returns the variables of podman, which runs as the worker's user and passes none of them on.
pub(crate) fn for_podman() -> Variables {
    let own = ["XDG_*", "CONTAINERS_*", "REGISTRY_AUTH_FILE", "DBUS_SESSION_BUS_ADDRESS", "TMPDIR"];
    inherited(&own.map(str::to_owned))
}

/// Returns the worker's own variables for the dynamic linker, with which its executable starts.
pub(crate) fn linker_variables() -> Variables {
    own().filter(|(key, _)| key.starts_with(LINKER)).collect()
}

/// Returns the environment for a shim whose program gets `variables`. What the task chose has no
/// effect on the shim. Libraries could keep it from starting, or run before it has set the limits
/// and given up root.
pub(crate) fn for_shim(variables: &Variables) -> Variables {
    let rename = |key: &String, value: &String| {
        let is_own = !key.starts_with(LINKER) && std::env::var(key).is_ok_and(|own| own == *value);
        if is_own || key.starts_with("RAFTGRID_") {
            key.clone()
        } else {
            format!("{FOR_PROGRAM}{key}")
        }
    };
    let mut all = linker_variables();
    all.extend(variables.iter().map(|(key, value)| (rename(key, value), value.clone())));
    all
}

/// Gives `program` the variables that `for_shim` returned the environment for. Runs in the shim.
pub(crate) fn restore(program: &mut Command) {
    for (key, _) in own().filter(|(key, _)| key.starts_with(LINKER)) {
        program.env_remove(key);
    }
    for (key, value) in own() {
        if let Some(name) = key.strip_prefix(FOR_PROGRAM) {
            program.env_remove(&key).env(name, value);
        }
    }
}

/// Adds the variables of the task's spec and JSON, except names that begin with RAFTGRID_.
pub(crate) fn add_task_variables(
    variables: &mut Variables,
    spec: &TaskSpec,
    json: &BTreeMap<String, String>,
) {
    let of_spec = spec.get_env().iter().map(|label| (label.get_key(), label.get_value()));
    let of_json = json.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    for (key, value) in of_spec.chain(of_json) {
        let valid = !key.is_empty() && !key.contains(['=', '\0']) && !value.contains('\0');
        if valid && !key.starts_with("RAFTGRID_") {
            variables.insert(key.to_owned(), value.to_owned());
        }
    }
}

/// Adds the index and parameters of an element of an array or sweep. Text parameters are passed as
/// they are, others as JSON.
pub(crate) fn add_element(variables: &mut Variables, task: &Task) {
    if task.get_array_count() == 0 {
        return;
    }
    variables.insert("RAFTGRID_ARRAY_INDEX".to_owned(), task.get_array_index().to_string());
    variables.insert("RAFTGRID_ARRAY_COUNT".to_owned(), task.get_array_count().to_string());
    for parameter in task.get_parameters() {
        let value = match serde_json::from_str(parameter.get_value()) {
            Ok(serde_json::Value::String(text)) => text,
            Ok(_) | Err(_) => parameter.get_value().to_owned(),
        };
        if !value.contains('\0') {
            variables.insert(
                format!("RAFTGRID_PARAM_{}", parameter.get_key().to_ascii_uppercase()),
                value,
            );
        }
    }
}

/// Limits the threads of each of a task's `processes`, unless its spec chooses a number. Together
/// they get the cores that it reserves, or else `offered_milli`, if the worker has only a part of
/// the machine.
pub(crate) fn add_threads(
    variables: &mut Variables,
    spec: &TaskSpec,
    processes: u32,
    offered_milli: Option<u64>,
) {
    let is_set = THREADS.iter().any(|key| variables.contains_key(*key));
    let reserved = Some(spec.get_resources().cpu_milli).filter(|milli| *milli > 0);
    let Some(milli) = reserved.or(offered_milli.filter(|_| !is_set)) else { return };
    if !spec.env.iter().any(|label| THREADS.contains(&label.get_key())) {
        let threads = milli.div_ceil(1_000 * u64::from(processes.max(1)));
        variables.extend(THREADS.map(|key| (key.to_owned(), threads.to_string())));
    }
}

/// Makes the programs of an interpreter's environment, such as `python`, the first in PATH.
pub(crate) fn activate(variables: &mut Variables, python: &Path) {
    let Some(programs) = python.parent().filter(|_| python.is_absolute()) else { return };
    let path = variables.get("PATH").map_or("/usr/local/bin:/usr/bin:/bin", String::as_str);
    variables.insert("PATH".to_owned(), format!("{}:{path}", programs.display()));
    if let Some(venv) = programs.parent().filter(|folder| folder.join("pyvenv.cfg").exists()) {
        variables.insert("VIRTUAL_ENV".to_owned(), venv.display().to_string());
        variables.remove("PYTHONHOME");
    }
}

/// Returns the worker's variables that also apply inside an image.
pub(crate) fn for_container(mut inherited: Variables, pass_env: &[String]) -> Variables {
    let applies = |key: &String| {
        key.to_ascii_lowercase().ends_with("_proxy")
            || is_nccl_setting(key)
            || THREADS.contains(&key.as_str())
    };
    // `*` means the machine's own paths too, which an image doesn't have.
    let patterns = Vec::from_iter(pass_env.iter().filter(|name| *name != "*"));
    let is_named = |key: &String| patterns.iter().any(|pattern| matches(pattern, key));
    inherited.retain(|key, _| applies(key) || key == "PYTHONUNBUFFERED" || is_named(key));
    inherited
}

/// An image lacks the files and plugins of the machine.
fn is_nccl_setting(key: &str) -> bool {
    let needs_file = key.ends_with("_FILE") || key.ends_with("_PLUGIN") || key == "NCCL_NET";
    key.starts_with("NCCL_") && !needs_file
}

/// Adds the settings of `train` tasks. If the job sets no `openblas_coretype`, the machine's stays,
/// so the script computes the same bits as when it runs alone there.
pub(crate) fn add_training(variables: &mut Variables, train: &TrainSpec) {
    if train.platform == PORTABLE {
        variables.extend(THREADS.map(|key| (key.to_owned(), "1".to_owned())));
        variables.insert("MKL_CBWR".to_owned(), "COMPATIBLE".to_owned());
    }
    if train.private {
        variables.insert("RAFTGRID_PRIVATE".to_owned(), "1".to_owned());
    }
    if !train.sites.is_empty() {
        variables.insert("RAFTGRID_SITES".to_owned(), train.sites.join(","));
    }
    if train.tolerance > 0.0 {
        variables.insert("RAFTGRID_TOLERANCE".to_owned(), train.tolerance.to_string());
    }
    variables.extend(REPRODUCIBLE.map(|(key, value)| (key.to_owned(), value.to_owned())));
    if !train.platform.is_empty() {
        variables.insert("RAFTGRID_PLATFORM".to_owned(), train.platform.clone());
    }
    let openblas_coretype = train.get_openblas_coretype();
    if !openblas_coretype.is_empty() {
        variables.insert("OPENBLAS_CORETYPE".to_owned(), openblas_coretype.to_owned());
    }
}

/// Adds the PYTHONPATH of a Python process: the bundle first, then `python_path`.
pub(crate) fn add_python(variables: &mut Variables, bundle: Option<&str>, python_path: &str) {
    let inherited = variables.get("PYTHONPATH").cloned().unwrap_or_default();
    let parts = [bundle.unwrap_or_default(), python_path, &inherited];
    let joined =
        parts.iter().filter(|part| !part.is_empty()).copied().collect::<Vec<_>>().join(":");
    if !joined.is_empty() {
        variables.insert("PYTHONPATH".to_owned(), joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_proto::v1::Label;

    fn spec(pairs: &[(&str, &str)]) -> TaskSpec {
        let mut spec = TaskSpec::new();
        for (key, value) in pairs {
            let label =
                Label { key: (*key).to_owned(), value: (*value).to_owned(), ..Default::default() };
            spec.mut_env().push(label);
        }
        spec
    }

    #[test]
    fn credentials_of_the_worker_are_not_inherited_unless_they_are_named() {
        let own = || {
            let names = [
                "PATH",
                "AWS_ACCESS_KEY_ID",
                "AWS_SECRET_ACCESS_KEY",
                "AWS_REGION",
                "RAFTGRID_DIR",
                "SLURM_PROCID",
            ];
            names.into_iter().map(|name| (name.to_owned(), "x".to_owned()))
        };
        let names = |pass: &[&str]| {
            let pass: Vec<String> = pass.iter().map(|name| (*name).to_owned()).collect();
            inherited_from(own(), &pass).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(names(&[]), ["PATH", "PYTHONUNBUFFERED"]);
        let passed = names(&["AWS_ACCESS_KEY_ID", "RAFTGRID_DIR"]);
        assert_eq!(passed, ["AWS_ACCESS_KEY_ID", "PATH", "PYTHONUNBUFFERED"]);
    }

    #[test]
    fn tasks_do_not_inherit_the_socket_of_systemd() {
        let own = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"]
            .map(|name| (name.to_owned(), "1".to_owned()));
        assert_eq!(
            inherited_from(own.into_iter(), &[]).into_keys().collect::<Vec<_>>(),
            ["PYTHONUNBUFFERED"]
        );
    }

    #[test]
    fn the_shim_does_not_start_with_the_task_s_libraries() {
        let task = Variables::from([
            ("LD_PRELOAD".to_owned(), "/x.so".to_owned()),
            ("A".to_owned(), "1".to_owned()),
        ]);
        let shim = for_shim(&task);
        assert_ne!(shim.get("LD_PRELOAD").map(String::as_str), Some("/x.so"));
        assert_eq!((shim["RAFTGRID_PROGRAM_LD_PRELOAD"].as_str(), shim.get("A")), ("/x.so", None));
    }

    #[test]
    fn only_a_portable_job_gives_up_speed() {
        let settings = |platform: &str, cpu_milli: u64, env: &[(&str, &str)]| {
            let mut variables = Variables::new();
            let mut spec = spec(env);
            spec.mut_resources().cpu_milli = cpu_milli;
            add_threads(&mut variables, &spec, 1, None);
            add_task_variables(&mut variables, &spec, &BTreeMap::new());
            add_training(
                &mut variables,
                &TrainSpec { platform: platform.to_owned(), ..TrainSpec::default() },
            );
            ["OMP_NUM_THREADS", "MKL_CBWR"].map(|key| variables.remove(key).unwrap_or_default())
        };
        let own = [("OMP_NUM_THREADS", "8")];
        assert_eq!(settings("", 0, &[]), ["", ""]);
        assert_eq!(settings("", 2_500, &[]), ["3", ""]);
        assert_eq!(settings("", 2_500, &own), ["8", ""]);
        assert_eq!(settings(PORTABLE, 2_500, &own), ["1", "COMPATIBLE"]);
    }

    #[test]
    fn the_core_type_of_the_machine_stays_unless_the_job_sets_one() {
        let mut variables = Variables::from([("OPENBLAS_CORETYPE".to_owned(), "Zen".to_owned())]);
        add_training(&mut variables, &TrainSpec::new());
        assert_eq!(variables["OPENBLAS_CORETYPE"], "Zen");
        let train = TrainSpec { openblas_coretype: "Haswell".to_owned(), ..TrainSpec::new() };
        add_training(&mut variables, &train);
        assert_eq!(variables["OPENBLAS_CORETYPE"], "Haswell");
    }

    #[test]
    fn raftgrid_s_names_are_not_a_task_s_to_set() {
        let mut variables = Variables::new();
        let json = BTreeMap::from([("RAFTGRID_TOKEN".to_owned(), "stolen".to_owned())]);
        add_task_variables(&mut variables, &spec(&[("RAFTGRID_TASK_API", "elsewhere")]), &json);
        assert!(variables.is_empty());
    }

    #[test]
    fn modules_come_from_the_bundle_first() {
        let mut variables = Variables::from([("PYTHONPATH".to_owned(), "/own".to_owned())]);
        add_python(&mut variables, Some("/bundle"), "/ml-code");
        assert_eq!(variables["PYTHONPATH"], "/bundle:/ml-code:/own");
    }
}
