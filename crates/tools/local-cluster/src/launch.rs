//! Planning the nodes of a dev cluster, starting them, and waiting until they are ready.
//!
//! All files are in one directory: `controld-N/` and `worker-N/` have data, `NAME.log` has the
//! output of a process. Each process has its own process group, so that Ctrl-C reaches only
//! gridctl, which then stops the cluster in order.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::v1::NodeStatus;

use crate::child;
use crate::limits::{PROBE_PAUSE, PROBE_TIMEOUT, READY_TIMEOUT, REPLICAS_MAX, WORKERS_MAX};
use crate::process::{MARK, Process};
use crate::spec::{self, PRESET, ReplicaSpec};
use crate::state::{DevState, Kind, Node, absolute};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;

/// The size of a cluster and the settings of its workers.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    pub replicas: u32,
    pub workers: u32,
    pub slots: u32,
    pub python: PathBuf,
}

impl ClusterSpec {
    pub fn check(&self) -> Result<()> {
        if self.replicas.is_multiple_of(2) || self.replicas > REPLICAS_MAX {
            let cause = format!("a dev cluster can't have {} replicas", self.replicas);
            return Err(Failure::usage(cause, format!("--replicas 1, 3, 5 or {REPLICAS_MAX}")));
        }
        if self.workers > WORKERS_MAX {
            let cause = format!("a dev cluster can't have {} workers", self.workers);
            return Err(Failure::usage(cause, format!("--workers 0 to {WORKERS_MAX}")));
        }
        if self.slots == 0 {
            return Err(Failure::usage("a worker can't have 0 slots", "--slots 1 or more"));
        }
        Ok(())
    }
}

/// Finds the interpreter of the workers: the given one, else that of a virtual environment, else
/// the first python3 in PATH.
pub fn python(given: Option<&Path>) -> Result<PathBuf> {
    if let Some(path) = given {
        // A bare name is looked up in PATH; a path must exist.
        if path.components().count() > 1 {
            return if path.is_file() {
                absolute(path)
            } else {
                Err(Failure::new(
                    format!("python {} does not exist", path.display()),
                    "--python FILE, or make build",
                ))
            };
        }
    }
    let environment = std::env::var_os("VIRTUAL_ENV").map(PathBuf::from);
    let own = std::env::current_exe().ok().and_then(|program| environment_of(&program));
    let environments = environment.into_iter().chain([PathBuf::from(".venv")]).chain(own);
    let candidates = environments.map(|path| path.join("bin/python"));
    let name = given.unwrap_or(Path::new("python3"));
    let in_path = std::env::var_os("PATH").unwrap_or_default();
    let in_path: Vec<PathBuf> =
        std::env::split_paths(&in_path).map(|folder| folder.join(name)).collect();
    let mut all = candidates.filter(|_| given.is_none()).chain(in_path);
    match all.find(|path| path.is_file()) {
        // Links are not resolved: Python finds its virtual environment by the path of the
        // interpreter.
        Some(path) => absolute(&path),
        None => Err(Failure::new(
            format!("{} is not in PATH", name.display()),
            "--python FILE, or make build",
        )),
    }
}

/// The virtual environment into which pip has installed `program`, if any. It need not be active.
pub fn environment_of(program: &Path) -> Option<PathBuf> {
    let folder = program.parent()?.parent()?;
    folder.join("pyvenv.cfg").is_file().then(|| folder.to_owned())
}

/// The modules that the interpreter can't find.
pub fn missing_modules(python: &Path, modules: &[&str]) -> Result<Vec<String>> {
    // Doesn't import them: scikit-learn alone takes a second.
    let script = "import importlib.util as u, sys\nfor m in sys.argv[1:]:\n    if \
                  u.find_spec(m) is None: print(m)";
    let failed = |cause: String| {
        Failure::new(
            format!("python {} does not run: {cause}", python.display()),
            "--python FILE, or make build",
        )
    };
    let output = Command::new(python)
        .args(["-c", script])
        .args(modules)
        .stdin(Stdio::null())
        // Ctrl-C is for this process only.
        .process_group(0)
        .output()
        .map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect())
}

/// Path of another program of raftgrid, which must be in the same directory as this one.
pub fn sibling(name: &str) -> Result<PathBuf> {
    let own = std::env::current_exe().map_err(|error| {
        Failure::new(
            format!("failed to find the path of this program: {error}"),
            "its absolute path",
        )
    })?;
    let path = own.with_file_name(name);
    if path.is_file() {
        return Ok(path);
    }
    Err(Failure::new(format!("program {} does not exist", path.display()), "install it there"))
}

/// Plans a new cluster: names, ports, command lines. Starts nothing.
pub fn lay_out(directory: &Path, plan: &ClusterSpec) -> Result<DevState> {
    plan.check()?;
    let controld = sibling("controld")?;
    let workerd = sibling("workerd")?;
    // The name is unique, so that a replica of another directory that later gets the same port is
    // not taken for a member.
    let cluster_name = format!("dev-{:016x}", uuid::Uuid::new_v4().as_u64_pair().0);
    let mut replicas = ReplicaSpec::many(directory, plan.replicas as usize)?;
    let key_flag =
        ["--secrets-key-file".to_owned(), make_secrets_key(directory)?.display().to_string()];
    replicas.iter_mut().for_each(|replica| replica.flags.extend(key_flag.clone()));
    let peers = spec::peers(&replicas);
    let nodes = replicas
        .iter()
        .map(|it| Node::replica(it, &controld, it.arguments(&cluster_name, PRESET, &peers)));
    let mut state = DevState::new(cluster_name.clone(), nodes.collect());
    for name in (1..=plan.workers).map(|number| format!("worker-{number}")) {
        let mut arguments =
            spec::worker_arguments(directory, &name, &state.endpoints(), plan.slots, PRESET);
        arguments.extend(["--python".to_owned(), plan.python.display().to_string()]);
        // Its tasks are those of the user who has started it.
        arguments.extend(["--pass-env".to_owned(), "*".to_owned()]);
        let log = directory.join(format!("{name}.log"));
        state.nodes.push(Node {
            name,
            kind: Kind::Worker,
            process: None,
            program: workerd.clone(),
            arguments,
            log,
        });
    }
    Ok(state)
}

/// Writes a new key for secrets, and returns its file.
fn make_secrets_key(directory: &Path) -> Result<PathBuf> {
    let path = directory.join("secrets.key");
    let key = raftgrid_rpc::secrets_key::generate();
    let write = |()| raftgrid_os::durable::replace_private(&path, key.as_bytes());
    std::fs::create_dir_all(directory).and_then(write).map_err(|error| {
        Failure::new(
            format!("failed to write {}: {error}", path.display()),
            "--dir DIR, which you may write",
        )
    })?;
    Ok(path)
}

/// The interpreter of the workers. None if there is no worker.
pub fn python_of(state: &DevState) -> Option<&Path> {
    let arguments = &state.workers().next()?.arguments;
    let at = arguments.iter().position(|word| word == "--python")?;
    arguments.get(at + 1).map(Path::new)
}

/// Changes the interpreter of the workers before they are started again.
pub fn set_python(state: &mut DevState, python: &Path) {
    for node in state.nodes.iter_mut().filter(|node| matches!(node.kind, Kind::Worker)) {
        let at = node.arguments.iter().position(|word| word == "--python");
        if let Some(value) = at.and_then(|at| node.arguments.get_mut(at + 1)) {
            *value = python.display().to_string();
        }
    }
}

/// Starts a node and sets its process. The caller saves the state.
pub fn start(directory: &Path, node: &mut Node) -> Result<()> {
    let failed = |cause| {
        Failure::new(
            format!("failed to start {}: {cause}", node.name),
            "make build, and free disk space",
        )
    };
    let data = directory.join(&node.name);
    fs::create_dir_all(&data).map_err(|error| failed(format!("{}: {error}", data.display())))?;
    let mut command = Command::new(&node.program);
    // Settings in the user's shell, such as the endpoints of another cluster, don't apply to this
    // one.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"RAFTGRID_"))
    {
        command.env_remove(name);
    }
    // The trainers share this machine's cores, so their idle threads must not spin.
    for (name, value) in [("OMP_WAIT_POLICY", "PASSIVE"), ("OPENBLAS_THREAD_TIMEOUT", "4")] {
        command.env(name, std::env::var_os(name).unwrap_or_else(|| value.into()));
    }
    command.args(&node.arguments).env(MARK, directory).process_group(0);
    let child = child::spawn(&mut command, &node.log).map_err(|error| failed(error.to_string()))?;
    node.process = Process::from_pid(child.id().cast_signed());
    if node.process.is_none() {
        return Err(ended(node));
    }
    Ok(())
}

/// The failure of a node that ended by itself; the last line of its log is the cause.
pub fn ended(node: &Node) -> Failure {
    let words = last_line(&node.log).unwrap_or_else(|| "it printed nothing".to_owned());
    Failure::new(format!("{} ended: {words}", node.name), format!("less {}", node.log.display()))
}

/// Returns the last line of a log that isn't empty.
pub fn last_line(log: &Path) -> Option<String> {
    let mut file = File::open(log).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(4_096))).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let line = text.lines().rev().find(|line| !line.trim().is_empty())?;
    Some(line.trim().to_owned())
}

/// Waits until every replica answers and knows a leader. Returns the milliseconds since `begin` for
/// each.
pub fn wait_replicas(nodes: &[&Node], begin: Instant, interrupt: &Interrupt) -> Result<Vec<u128>> {
    let mut ready: Vec<Option<u128>> = vec![None; nodes.len()];
    let client = probe(nodes.iter().filter_map(|node| node.client_address()))?;
    while ready.iter().any(Option::is_none) {
        interrupt.check()?;
        for (node, ready) in nodes.iter().zip(&mut ready).filter(|(_, ready)| ready.is_none()) {
            if !node.alive() {
                return Err(ended(node));
            }
            let address = node.client_address().expect("they are replicas");
            if listens(address)
                && client.cluster_state(address).is_ok_and(|state| state.get_leader_id() != 0)
            {
                *ready = Some(begin.elapsed().as_millis());
            }
        }
        if begin.elapsed() > READY_TIMEOUT {
            let missing =
                nodes.iter().zip(&ready).find(|(_, ready)| ready.is_none()).map(|(node, _)| node);
            let node = missing.expect("one isn't ready, or the loop had ended");
            return Err(Failure::new(
                format!("{} knows no leader after {} s", node.name, READY_TIMEOUT.as_secs()),
                format!("less {}", node.log.display()),
            ));
        }
        thread::sleep(PROBE_PAUSE);
    }
    Ok(ready.into_iter().flatten().collect())
}

/// Waits until the cluster knows every worker as healthy. Returns the milliseconds since `begin`
/// for each.
pub fn wait_workers(state: &DevState, begin: Instant, interrupt: &Interrupt) -> Result<Vec<u128>> {
    let workers: Vec<&Node> = state.workers().collect();
    let mut ready: Vec<Option<u128>> = vec![None; workers.len()];
    let mut config = ClientConfig::new(state.endpoints());
    config.name = "dev".to_owned();
    config.timeout = READY_TIMEOUT;
    let client = Client::new(config)?;
    while ready.iter().any(Option::is_none) {
        interrupt.check()?;
        if let Some(node) = workers.iter().find(|node| !node.alive()) {
            return Err(ended(node));
        }
        let healthy = |name: &str, nodes: &[raftgrid_proto::v1::Node]| {
            nodes
                .iter()
                .any(|node| node.get_node_id() == name && node.get_status() == NodeStatus::HEALTHY)
        };
        let nodes = client.list_nodes()?;
        for (node, ready) in workers.iter().zip(&mut ready).filter(|(_, ready)| ready.is_none()) {
            if healthy(&node.name, &nodes) {
                *ready = Some(begin.elapsed().as_millis());
            }
        }
        if begin.elapsed() > READY_TIMEOUT {
            let missing =
                workers.iter().zip(&ready).find(|(_, ready)| ready.is_none()).map(|(node, _)| node);
            let node = missing.expect("one isn't ready, or the loop had ended");
            return Err(Failure::new(
                format!("{} did not register within {} s", node.name, READY_TIMEOUT.as_secs()),
                format!("less {}", node.log.display()),
            ));
        }
        thread::sleep(PROBE_PAUSE * 2);
    }
    Ok(ready.into_iter().flatten().collect())
}

/// Whether a process accepts connections there. A gRPC channel would pause after the first refusal.
fn listens(address: &str) -> bool {
    let Ok(address) = address.parse() else { return false };
    std::net::TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_ok()
}

/// A client with short timeouts, for questions to single replicas.
pub fn probe<'a>(addresses: impl Iterator<Item = &'a str>) -> Result<Client> {
    let mut config = ClientConfig::new(addresses);
    config.timeout = PROBE_TIMEOUT;
    config.attempt_timeout = PROBE_TIMEOUT;
    config.name = "probe".to_owned();
    Client::new(config).map_err(Failure::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interpreter_of_the_workers_can_be_changed() {
        let arguments =
            ["--python", "/venv/bin/python", "--slots", "2"].map(str::to_owned).to_vec();
        let worker = Node {
            kind: Kind::Worker,
            ..Node::replica(&ReplicaSpec::default(), Path::new("w"), arguments)
        };
        let mut state = DevState::new("dev-x".to_owned(), vec![worker]);
        assert_eq!(python_of(&state), Some(Path::new("/venv/bin/python")));
        set_python(&mut state, Path::new("/other/python"));
        assert_eq!(state.nodes[0].arguments.join(" "), "--python /other/python --slots 2");
    }

    #[test]
    fn impossible_plans_are_wrong_usage() {
        let plan = |replicas, workers, slots| ClusterSpec {
            replicas,
            workers,
            slots,
            python: PathBuf::new(),
        };
        for wrong in [plan(2, 1, 1), plan(0, 1, 1), plan(9, 1, 1), plan(3, 1_000, 1), plan(3, 1, 0)]
        {
            assert_eq!(wrong.check().unwrap_err().status(), 2, "{wrong:?}");
        }
        assert!(plan(1, 0, 1).check().is_ok());
    }

    #[test]
    fn a_program_from_a_wheel_finds_its_environment() {
        let folder = tempfile::tempdir().expect("a folder");
        let program = folder.path().join("bin/gridctl");
        assert_eq!(environment_of(&program), None);
        fs::write(folder.path().join("pyvenv.cfg"), "").expect("writable");
        assert_eq!(environment_of(&program).as_deref(), Some(folder.path()));
    }

    #[test]
    fn a_python_that_is_not_there_is_named() {
        let line = python(Some(Path::new("/nowhere/python"))).unwrap_err().to_string();
        assert!(line.starts_with("python /nowhere/python does not exist; try: "), "{line}");
        let line = python(Some(Path::new("missing-python"))).unwrap_err().to_string();
        assert!(line.contains("missing-python is not in PATH"), "{line}");
        assert!(python(Some(Path::new("sh"))).expect("every system has sh").is_absolute());
    }

    #[test]
    fn the_last_words_of_a_log_are_its_last_line_that_is_not_empty() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let log = folder.path().join("a.log");
        fs::write(&log, "first\nport 5 is busy\n\n").expect("written");
        assert_eq!(last_line(&log).as_deref(), Some("port 5 is busy"));
        fs::write(&log, "").expect("written");
        assert_eq!(last_line(&log), None);
    }
}
