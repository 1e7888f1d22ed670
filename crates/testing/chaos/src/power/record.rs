//! Records the file system calls of a real `controld` under load. The process makes snapshots,
//! flushes its tables, and is killed and restarted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use raftgrid_client::request_id;
use raftgrid_proto::v1::{SnapshotRequest, SubmitTaskRequest};
use raftgrid_rpc::methods::{CLUSTER_SNAPSHOT, SUBMIT_TASK};
use rustix::process::Signal;

use crate::calls::{Caller, Endpoints, WriteOutcome, unplaceable_spec};
use crate::cluster::{Cluster, wait_for};
use crate::power::boot::{Ack, read_image};
use crate::power::files::{Files, Image};
use crate::power::trace::{self, Event};
use crate::random::Rng;

/// Longest string that strace writes in full. No write of a replica is larger.
const STRING_BYTES_MAX: usize = 64 << 20;
/// Number of clients that submit tasks at the same time.
const CLIENTS: u64 = 4;

/// A recorded run, with everything that is needed to simulate power cuts.
pub struct Recording {
    /// The file system calls of each process, in the order in which they ended.
    pub runs: Vec<Vec<Event>>,
    /// The acknowledged submissions.
    pub acks: Vec<Ack>,
    /// Path of the data directory during the run.
    pub data_dir: PathBuf,
    /// Content of the data directory after the run.
    pub final_image: Image,
    pub cluster_id: String,
}

fn micros_now() -> u64 {
    raftgrid_os::clock::unix_time().as_micros() as u64
}

/// Checks that strace is installed and may be used.
pub fn strace_works() -> Result<()> {
    let output = Command::new("strace").args(["-f", "-o", "/dev/null", "true"]).output();
    let output = output.context("failed to run strace")?;
    if !output.status.success() {
        bail!(
            "strace is not allowed to trace processes here: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}

/// Runs a replica `runs` times, each time with `tasks` submissions, and parses the traces.
pub fn record(
    controld: &Path,
    dir: &Path,
    seed: u64,
    runs: usize,
    tasks: u64,
) -> Result<Recording> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to make {}", dir.display()))?;
    let dir = dir.canonicalize().context("failed to resolve the folder")?;
    let config = dir.join("controld.toml");
    let text =
        "[raft]\nlog_tail_entries = 40\nsnapshot_threshold = 120\nsnapshot_interval = '1s'\n";
    std::fs::write(&config, text).context("failed to write the settings")?;
    let mut instances = Cluster::loopback(&dir, 1)?;
    let data_dir = instances[0].data_dir.clone();
    // The directory must exist and be durable before the recording begins.
    std::fs::create_dir_all(&data_dir).context("failed to make the data directory")?;
    instances[0].flags = vec!["--config".to_owned(), config.display().to_string()];
    let mut acks = Vec::new();
    let mut traces = Vec::new();
    for run in 0..runs {
        let path = dir.join(format!("trace-{run}"));
        let mut instance = instances[0].clone();
        instance.wrapper = strace_command(&path);
        let cluster = Cluster::new(controld, vec![instance])?;
        cluster.start(0)?;
        cluster.wait_for_leader().with_context(|| cluster.last_words())?;
        acks.extend(submit(&cluster, seed, run as u64, tasks)?);
        if run + 1 < runs {
            let caller = caller(&cluster, seed, 900)?;
            let request = SnapshotRequest::new();
            // This fails if there is nothing new to put into a snapshot.
            let _ = { caller }.once(&CLUSTER_SNAPSHOT, &request, Duration::from_secs(10));
        }
        // Give the replica time for its periodic snapshot, so that the trace contains one.
        std::thread::sleep(Duration::from_millis(1_500));
        stop_between_calls(&cluster, &path)?;
        cluster.kill(0);
        traces.push(wait_for("strace to finish the trace", || {
            let text = std::fs::read_to_string(&path).ok()?;
            text.lines()
                .last()
                .filter(|line| line.contains("+++ killed by SIGKILL"))
                .is_some()
                .then_some(text)
        })?);
    }
    let mut read = Vec::new();
    let mut first_line = 0;
    for text in traces {
        read.push(trace::read(&text, first_line)?);
        first_line += text.lines().count();
    }
    acks.sort_by_key(|ack| ack.at);
    let final_image = read_image(&data_dir)?;
    let identity =
        final_image.get("identity").and_then(Option::as_ref).context("the run left no identity")?;
    let identity: serde_json::Value =
        serde_json::from_slice(identity).context("failed to read the identity")?;
    let cluster_id =
        identity["cluster_id"].as_str().context("the identity names no cluster")?.to_owned();
    let recording = Recording { runs: read, acks, data_dir, final_image, cluster_id };
    recording.check_model()?;
    Ok(recording)
}

/// Returns the start of a command line that records a program's calls in the file `output`.
fn strace_command(output: &Path) -> Vec<String> {
    // With -D, controld is the direct child and not strace, so that a kill reaches controld.
    let mut words =
        ["strace", "-D", "-f", "-ttt", "-xx", "--seccomp-bpf"].map(str::to_owned).to_vec();
    words.extend(["-s".to_owned(), STRING_BYTES_MAX.to_string()]);
    words.extend(["-e".to_owned(), format!("trace={}", trace::CALLS)]);
    words.extend(["-o".to_owned(), output.display().to_string()]);
    words
}

/// Stops the replica with SIGSTOP, so that its threads finish their file system calls. If a kill
/// interrupts a call, the trace doesn't say whether the call took effect.
fn stop_between_calls(cluster: &Cluster, trace: &Path) -> Result<()> {
    let (pid, at) = cluster.pids().pop().context("the replica isn't running")?;
    cluster.signal(at, Signal::STOP)?;
    wait_for("all threads of the replica to stop", || {
        let text = std::fs::read_to_string(trace).ok()?;
        let stopped = trace::stopped_threads(&text);
        let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        threads.all(|thread| stopped.contains(&*thread.file_name().to_string_lossy())).then_some(())
    })
}

fn caller(cluster: &Cluster, seed: u64, stream: u64) -> Result<Caller> {
    let mut caller = Caller::new(
        Endpoints::new(vec![cluster.replicas[0].client.clone()]),
        Rng::new(seed, stream),
    )?;
    caller.attempt_timeout = Duration::from_secs(10);
    Ok(caller)
}

fn submit(cluster: &Cluster, seed: u64, run: u64, tasks: u64) -> Result<Vec<Ack>> {
    let acks = Arc::new(Mutex::new(Vec::new()));
    let mut threads = Vec::new();
    for client in 0..CLIENTS {
        let acks = acks.clone();
        let mut caller = caller(cluster, seed, run * CLIENTS + client + 400)?;
        threads.push(std::thread::spawn(move || {
            for number in 0..tasks / CLIENTS {
                let tag = 1 + (run * CLIENTS + client) * 1_000_000 + number;
                let mut request =
                    SubmitTaskRequest { task_type: "command".to_owned(), ..Default::default() };
                let filler = "x".repeat(caller.rng.below(1_500) as usize);
                let data = format!(r#"{{"argv":["true"],"tag":{tag},"filler":"{filler}"}}"#);
                request.set_task_data(data.into_bytes());
                request.set_request_id(request_id());
                request.set_spec(unplaceable_spec());
                if let WriteOutcome::Done(response) = caller.write(&SUBMIT_TASK, &request) {
                    let ack = Ack {
                        at: micros_now(),
                        index: response.position >> 16,
                        task: response.task_id,
                        tag,
                    };
                    acks.lock().push(ack);
                }
            }
        }));
    }
    for thread in threads {
        if thread.join().is_err() {
            bail!("a client panicked");
        }
    }
    let acks = acks.lock().clone();
    if (acks.len() as u64) < tasks / 2 {
        bail!(
            "only {} of {tasks} submissions were acknowledged\n{}",
            acks.len(),
            cluster.last_words()
        );
    }
    Ok(acks)
}

impl Recording {
    /// Checks that the model, after the whole trace, matches the real directory. Otherwise, the
    /// trace lacks some calls.
    fn check_model(&self) -> Result<()> {
        let mut files = Files::new(&self.data_dir);
        for run in &self.runs {
            for event in run {
                files.apply(event).with_context(|| format!("{:.300}", format!("{event:?}")))?;
            }
            files.process_ended();
        }
        let visible = files.visible();
        let differs = |path: &&String| visible.get(*path) != self.final_image.get(*path);
        let wrong: BTreeSet<&String> =
            self.final_image.keys().chain(visible.keys()).filter(differs).take(5).collect();
        if !wrong.is_empty() {
            bail!("the trace does not match the data directory; these files differ: {wrong:?}");
        }
        Ok(())
    }
}
