//! A cluster of real processes on loopback, with real ports and disks. Processes are killed by
//! process id only.
#![allow(dead_code, reason = "each test file uses a part of the harness")]

pub mod certs;
pub mod gradient;
pub mod trainer;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftgrid_client::{Client, ClientConfig};
use raftgrid_local_cluster::child::tail;
pub use raftgrid_local_cluster::child::{Child, Signal};
use raftgrid_local_cluster::replicas::Replicas;
use raftgrid_local_cluster::spec::{ReplicaSpec, worker_arguments};
use raftgrid_proto::v1::StateResponse;
use raftgrid_rpc::grpcio::Client as Stub;

/// Longest wait for an expected event. It only ends a test that hangs; no result depends on it.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Finds a built program of the workspace. Campaigns name optimized ones with RAFTGRID_BIN.
pub fn program(name: &str) -> PathBuf {
    let program = match std::env::var_os("RAFTGRID_BIN") {
        Some(folder) => Path::new(&folder).join(name),
        None => Path::new(env!("CARGO_BIN_EXE_controld")).with_file_name(name),
    };
    assert!(program.is_file(), "{name} is not built; try: cargo build");
    program
}

/// Returns the number in a variable. Campaigns make tests longer with such variables.
pub fn number_from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Returns the seed of random inputs. Each run of a campaign has a new one.
pub fn test_seed() -> u64 {
    number_from_env("RAFTGRID_TEST_SEED", 1)
}

/// Returns the root of the checkout.
pub fn checkout() -> PathBuf {
    // Read the variable at run time: a shared target directory may contain a test that was built
    // from another checkout.
    Path::new(&std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests")).join("../..")
}

/// Returns a port that is free now, and that no other test gets.
pub fn free_port() -> u16 {
    raftgrid_local_cluster::ports::choose(1).expect("a port is free")[0]
}

/// Polls `look` until it returns a value.
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// Stops the threads, also if an assertion fails.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Starts a process that is killed when it is dropped.
pub fn spawn(command: &mut Command, log: &Path) -> Child {
    Child::start(command, log).expect("the program starts")
}

/// An answer from `/metrics`.
pub struct Metrics(pub String);

impl Metrics {
    /// Returns the value of a series, which is given as in the text: name and labels.
    pub fn value(&self, series: &str) -> f64 {
        let line = self.0.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        let line = line.unwrap_or_else(|| panic!("{series} is not in\n{}", self.0));
        line.trim().parse().expect("a value is a number")
    }
}

pub struct Cluster {
    processes: Replicas,
    pub workers: BTreeMap<String, Child>,
    pub dir: tempfile::TempDir,
}

impl Deref for Cluster {
    type Target = Replicas;

    fn deref(&self) -> &Replicas {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Replicas {
        &mut self.processes
    }
}

impl Cluster {
    /// Starts `count` bootstrap members with `flags` and waits until all know a leader.
    pub fn start(count: u64, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(count, flags);
        cluster.start_all();
        cluster
    }

    /// Like `start`, with `avoid_elections`.
    pub fn start_steady(count: u64, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(count, flags);
        cluster.avoid_elections();
        cluster.start_all();
        cluster
    }

    /// For tests that need one leader throughout. A busy machine often pauses a replica for longer
    /// than the election timeout of preset `local`. Call this before the replicas start.
    pub fn avoid_elections(&mut self) {
        self.env.push(("RAFTGRID_RAFT_ELECTION_TIMEOUT".to_owned(), "3s".to_owned()));
    }

    /// Starts all replicas and waits until each knows a leader. A majority is not enough: a late
    /// bootstrap member can't start once a test has killed another one.
    pub fn start_all(&mut self) {
        (0..self.replicas.len()).for_each(|at| self.start_replica(at));
        for at in 0..self.replicas.len() {
            wait_for("a replica that knows a leader", || {
                self.state(at).filter(|state| state.leader_id != 0)
            });
        }
        self.leader();
    }

    /// Prepares ports and directories for `count` bootstrap members. Starts nothing.
    pub fn prepare(count: u64, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let mut replicas = ReplicaSpec::many(dir.path(), count as usize).expect("ports are free");
        replicas
            .iter_mut()
            .for_each(|it| it.flags.extend(flags.iter().map(|flag| (*flag).to_owned())));
        Self { processes: Replicas::new("test", replicas), workers: BTreeMap::new(), dir }
    }

    /// Adds a replica that can join the cluster, but does not start it.
    pub fn add_joiner(&mut self) -> usize {
        let replica = ReplicaSpec::on_loopback(self.dir.path(), self.replicas.len() as u64 + 1)
            .expect("ports are free");
        self.add(ReplicaSpec { flags: vec!["--join".to_owned()], ..replica })
    }

    /// Adds the replica as a learner. The leader promotes it when it has caught up.
    pub fn add_learner(&self, at: usize) {
        let it = &self.replicas[at];
        let node = it.node.to_string();
        let addresses = ["--raft-address", &it.raft, "--client-address", &it.client];
        let (code, _, errors) = self.gridctl(&[&["member", "add", &node], &addresses[..]].concat());
        assert_eq!(code, 0, "{errors}");
    }

    /// Returns (node, role) of the members, as the leader has applied them.
    pub fn members(&self) -> Vec<(u64, String)> {
        let members = self.client().members().expect("a majority runs");
        let mut members: Vec<_> =
            members.iter().map(|member| (member.node_id, member.role.clone())).collect();
        members.sort();
        members
    }

    /// Waits until exactly these replicas are members, all as voters.
    pub fn wait_for_voters(&self, nodes: &[u64]) {
        let wanted: Vec<_> = nodes.iter().map(|node| (*node, "voter".to_owned())).collect();
        wait_for("the configuration", || (self.members() == wanted).then_some(()));
    }

    pub fn data_dir(&self, at: usize) -> PathBuf {
        self.replicas[at].data_dir.clone()
    }

    pub fn log(&self, at: usize) -> PathBuf {
        self.replicas[at].log.clone()
    }

    pub fn command(&self, at: usize) -> Command {
        self.command_with(at, &[], &program("controld"))
    }

    pub fn start_replica(&self, at: usize) {
        self.start_command(at, &mut self.command(at)).expect("controld starts");
    }

    pub fn client(&self) -> Client {
        Client::new(ClientConfig {
            timeout: WAIT_TIMEOUT,
            stream_timeout: WAIT_TIMEOUT,
            ..ClientConfig::new(self.endpoints())
        })
        .expect("endpoints are well-formed")
    }

    /// Returns a client that calls only this replica.
    pub fn stub(&self, at: usize) -> Stub {
        Stub::new(raftgrid_rpc::bulk_channel(
            &raftgrid_rpc::environment("test"),
            &self.replicas[at].client,
        ))
    }

    /// Returns such a client for each replica.
    pub fn stubs(&self) -> Vec<Stub> {
        (0..self.replicas.len()).map(|at| self.stub(at)).collect()
    }

    /// Counts the files of unfinished uploads on all disks.
    pub fn uploads_on_disks(&self) -> usize {
        let folders = (0..self.replicas.len()).map(|at| self.data_dir(at).join("blobs/incoming"));
        folders.map(|folder| std::fs::read_dir(folder).map_or(0, |files| files.count())).sum()
    }

    pub fn state(&self, at: usize) -> Option<StateResponse> {
        let client = Client::new(ClientConfig::new([self.replicas[at].client.clone()]))
            .expect("endpoints are well-formed");
        client.cluster_state(&self.replicas[at].client).ok()
    }

    /// Returns the HTTP port's answer with status line and headers, or `None` if there was no
    /// complete answer.
    pub fn try_http(&self, at: usize, path: &str) -> Option<String> {
        use std::io::{Read, Write};
        let mut stream = std::net::TcpStream::connect(&self.replicas[at].http).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: test\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        Some(answer).filter(|answer| !answer.is_empty())
    }

    pub fn http(&self, at: usize, path: &str) -> String {
        wait_for("an answer of the HTTP port", || self.try_http(at, path))
    }

    pub fn metrics(&self, at: usize) -> Metrics {
        let answer = self.http(at, "/metrics");
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        Metrics(answer)
    }

    /// Returns (node, role, first index, last index) of all replicas that answer, for messages.
    pub fn states_seen(&self) -> Vec<(u64, String, u64, u64)> {
        let states = (0..self.replicas.len()).filter_map(|at| self.state(at));
        states.map(|it| (it.node_id, it.role.clone(), it.first_index, it.last_index)).collect()
    }

    /// Waits until a replica leads and most running replicas agree. Returns its position.
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            let running = self.running();
            let leads = running
                .iter()
                .copied()
                .find(|at| self.state(*at).is_some_and(|state| state.role == "leader"))?;
            let node = self.replicas[leads].node;
            let agree = running
                .iter()
                .filter(|at| self.state(**at).is_some_and(|state| state.leader_id == node))
                .count();
            (agree * 2 > running.len()).then_some(leads)
        })
    }

    /// Waits until the replica has applied all that was acknowledged until now.
    pub fn wait_applied(&self, at: usize) {
        let leader_state = || wait_for("the leader's state", || self.state(self.leader()));
        // The commit index of a new leader may be too low, so wait for its whole log.
        let mut leader = leader_state();
        wait_for("a replica that has caught up", || {
            let state = self.state(at)?;
            if state.term > leader.term {
                leader = leader_state();
            }
            (state.applied_index >= leader.last_index).then_some(())
        });
    }

    /// Like `wait_applied`, and compares the digest with the leader's. That needs a pause in the
    /// writes.
    pub fn wait_caught_up(&self, at: usize) {
        self.wait_applied(at);
        wait_for("equal digests at equal positions", || {
            let one = self.state(self.leader())?;
            let other = self.state(at)?;
            (one.applied_index == other.applied_index)
                .then(|| assert_eq!(one.state_digest, other.state_digest))
        });
    }

    /// Returns the command line of a worker with two slots.
    pub fn worker_command(&self, name: &str) -> Command {
        let mut command = Command::new(program("workerd"));
        command.args(worker_arguments(self.dir.path(), name, &self.endpoints(), 2, self.preset));
        command
    }

    /// Starts a process. Its output goes to `NAME.log` in the cluster's folder.
    pub fn spawn(&self, name: &str, command: &mut Command) -> Child {
        spawn(command, &self.dir.path().join(format!("{name}.log")))
    }

    /// Starts a worker that can run Python tasks.
    pub fn start_worker(&mut self, name: &str) {
        let mut command = self.worker_command(name);
        command.args(["--python", &python(), "--python-path"]).arg(checkout().join("ml-code/src"));
        let process = self.spawn(name, &mut command);
        self.workers.insert(name.to_owned(), process);
    }

    pub fn worker(&mut self, name: &str) -> &mut Child {
        self.workers.get_mut(name).expect("the worker was started")
    }

    /// Runs gridctl against the cluster. Returns (exit status, stdout, stderr).
    pub fn gridctl(&self, args: &[&str]) -> (i32, String, String) {
        let dashes = args.iter().position(|word| *word == "--");
        let (own, of_task) = args.split_at(dashes.unwrap_or(args.len()));
        let output = Command::new(program("gridctl"))
            .args(own)
            .args(["--endpoints", &self.endpoints().join(",")])
            .args(of_task)
            .env_remove("RAFTGRID_ACCESS")
            .stdin(Stdio::null())
            .output()
            .expect("gridctl runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
    }
}

impl Drop for Cluster {
    /// Prints the end of each process's log if the test failed.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let Ok(entries) = std::fs::read_dir(self.dir.path()) else { return };
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.extension().is_some_and(|ending| ending == "log") {
                eprint!("{}", tail(&path));
            }
        }
    }
}

/// Returns the interpreter with ml-code's packages: the one in RAFTGRID_PYTHON, or that of the
/// checkout's virtual environment.
pub fn python() -> String {
    std::env::var("RAFTGRID_PYTHON").unwrap_or_else(|_| {
        let own = checkout().join(".venv/bin/python");
        if own.is_file() { own.display().to_string() } else { "python3".to_owned() }
    })
}
