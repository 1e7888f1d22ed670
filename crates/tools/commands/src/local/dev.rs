//! `gridctl dev`: a cluster of processes on this machine.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raftgrid_local_cluster::launch::{self, ClusterSpec};
use raftgrid_local_cluster::limits::PROBE_PAUSE;
use raftgrid_local_cluster::process::{family, reap_children};
use raftgrid_local_cluster::state::absolute;
use raftgrid_local_cluster::state::{DevState, Kind, Lock, Node};
use raftgrid_local_cluster::stop::{Killed, asker, kill, leader, restart, stop_all};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::{Interrupt, exit_on_interrupt};
use raftgrid_terminal::output::{Output, line, thousands};
use serde_json::json;
use structopt::StructOpt;

use crate::context::Context;

#[derive(Debug, StructOpt)]
pub enum Dev {
    /// Start the cluster, or start it again with its old data; Ctrl-C stops it
    Up(Up),
    /// Show the processes, their addresses and logs, and the leader
    Status,
    /// Kill a process with SIGKILL
    Kill {
        /// leader, controld-1, worker-2, …
        #[structopt(value_name = "NODE")]
        node: String,
    },
    /// Start a process again
    Restart {
        /// controld-1, worker-2, …
        #[structopt(value_name = "NODE")]
        node: String,
    },
    /// Stop all processes and keep the data
    Down,
}

#[derive(Clone, Debug, StructOpt)]
pub struct Up {
    /// Replicas of the control plane: 1, 3, 5 or 7 [default: 3]
    #[structopt(long, value_name = "N")]
    pub replicas: Option<u32>,
    /// Workers [default: 3]
    #[structopt(long, value_name = "N")]
    pub workers: Option<u32>,
    /// Return when the cluster is ready, and leave it running
    #[structopt(short, long)]
    pub detach: bool,
    /// Python of the workers [default: that of the virtual environment, else python3]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub python: Option<PathBuf>,
    /// Tasks that a worker runs at once
    #[structopt(long, default_value = "2", value_name = "N")]
    pub slots: u32,
}

pub fn run(context: &Context, command: Dev) -> Result<()> {
    let directory = absolute(&context.global.dir())?;
    match command {
        Dev::Up(args) => up(context, &directory, &args),
        Dev::Status => status(context, &directory),
        Dev::Kill { node } => {
            exit_on_interrupt();
            let killed = kill(&directory, &node, &Interrupt::default())?;
            let next = killed.successor.as_ref();
            let json = json!({
                "killed": killed.name, "pid": killed.process.pid, "term": killed.term,
                "leader": next.map(|(next, _)| next.name.as_str()),
                "leaderless_ms": next.map(|(_, ms)| u64::try_from(*ms).unwrap_or(u64::MAX)),
                "majority": killed.shortage.is_none(),
            });
            context.output.done(killed_text(&killed), &json);
            Ok(())
        }
        Dev::Restart { node } => {
            exit_on_interrupt();
            let (name, ms) = restart(&directory, &node, &Interrupt::default())?;
            let state = DevState::expect(&directory)?;
            let (text, ready_ms) = match state.shortage() {
                Some(_) => (format!("started {name}, but it is not ready"), None),
                None => (
                    format!("started {name}, ready after {} ms", thousands(ms)),
                    u64::try_from(ms).ok(),
                ),
            };
            context.output.done(text, &json!({"started": name, "ready_ms": ready_ms}));
            if let Some(down) = state.down() {
                context.output.note(down);
            }
            Ok(())
        }
        Dev::Down => {
            let count = down(&directory)?;
            let json = json!({"ended": count});
            context.output.done(
                format!("{count} processes ended; the data stays in {}", directory.display()),
                &json,
            );
            Ok(())
        }
    }
}

fn killed_text(killed: &Killed) -> String {
    let name = &killed.name;
    let mut text = format!("killed {name} (process {})", killed.process.pid);
    if let Some(term) = killed.term {
        text.push_str(&format!(", the leader of term {term}"));
    }
    if let Some((next, ms)) = &killed.successor {
        text.push_str(&format!(
            "; {} leads in term {} after {} ms",
            next.name,
            next.term,
            thousands(*ms)
        ));
    }
    // A worker doesn't help the replicas.
    if let Some(shortage) = killed.shortage.as_ref().filter(|_| name.starts_with("controld")) {
        text.push_str(&format!("; {shortage}; gridctl dev restart {name} starts {name} again"));
    }
    text
}

/// Stops all processes of the cluster in `directory`. Returns their number.
pub(crate) fn down(directory: &Path) -> Result<usize> {
    let mut state = DevState::expect(directory)?;
    let _lock = Lock::take(directory)?;
    // Read again, since another gridctl may have changed it before the lock was free.
    if let Some(newer) = DevState::load(directory)? {
        state = newer;
    }
    stop_all(directory, &mut state)
}

fn up(context: &Context, directory: &Path, args: &Up) -> Result<()> {
    let interrupt = Interrupt::install()?;
    // Check the flags before anything runs. After the first start, every failure stops the cluster.
    if let Some(python) = python_of_workers(directory, args)? {
        // An interpreter that is gone counts, too: the replicas don't need it.
        if launch::missing_modules(&python, &["raftgrid"])
            .map_or(true, |missing| !missing.is_empty())
        {
            let python = python.display();
            let hint = "make build, or --python FILE";
            context.output.note(format_args!(
                "{python} has no package raftgrid: train tasks will fail; try: {hint}"
            ));
        }
    }
    let state = start(directory, args, &interrupt)?;
    let (state, ready) = match ready(&state, &interrupt) {
        Ok(ready) => (state, ready),
        Err(failure) => {
            // Report the first failure, even if stopping the other nodes fails too.
            let _second = down(directory);
            return Err(failure);
        }
    };
    show(context.output, &state.0, &ready);
    note_dashboard(context.output, &state.0);
    context.output.note(
        "gridctl dev kill NODE kills a process, and gridctl dev restart NODE starts it again",
    );
    if args.detach {
        return Ok(());
    }
    context.output.note("running; Ctrl-C stops the cluster");
    let outcome = foreground(context, directory, &interrupt);
    down(directory)?;
    outcome
}

fn plan(args: &Up) -> Result<ClusterSpec> {
    let python = launch::python(args.python.as_deref())?;
    let plan = ClusterSpec {
        replicas: args.replicas.unwrap_or(3),
        workers: args.workers.unwrap_or(3),
        slots: args.slots,
        python,
    };
    plan.check()?;
    Ok(plan)
}

/// The interpreter that the workers will use: a cluster that was stopped keeps its own. None if
/// there are no workers. Fails if the cluster can't be started.
fn python_of_workers(directory: &Path, args: &Up) -> Result<Option<PathBuf>> {
    let plan = plan(args)?;
    match DevState::load(directory)? {
        Some(state) => {
            Ok(launch::python_of(&resume(directory, state, args, &plan)?).map(Path::to_owned))
        }
        None => Ok((plan.workers > 0).then_some(plan.python)),
    }
}

/// Starts a new cluster, or one that was stopped. Doesn't wait until the processes are ready; see
/// [`ready`].
pub(crate) fn start(
    directory: &Path,
    args: &Up,
    interrupt: &Interrupt,
) -> Result<(DevState, Instant)> {
    let plan = plan(args)?;
    let _lock = Lock::take(directory)?;
    let mut state = match DevState::load(directory)? {
        Some(state) => resume(directory, state, args, &plan)?,
        None => launch::lay_out(directory, &plan)?,
    };
    let begin = Instant::now();
    for index in 0..state.nodes.len() {
        let started =
            interrupt.check().and_then(|()| launch::start(directory, &mut state.nodes[index]));
        // Saved after each start, so that `dev down` finds the processes even if this gridctl is
        // killed.
        state.save(directory)?;
        if let Err(failure) = started {
            let _second = stop_all(directory, &mut state);
            return Err(failure);
        }
    }
    Ok((state, begin))
}

/// Checks that an existing cluster is stopped and has the requested size.
fn resume(
    directory: &Path,
    mut state: DevState,
    args: &Up,
    plan: &ClusterSpec,
) -> Result<DevState> {
    let here = directory.display();
    if state.nodes.iter().any(Node::alive) || !family(directory, &[]).is_empty() {
        let shortage =
            state.shortage().map(|shortage| format!(", but {shortage}")).unwrap_or_default();
        let cause = format!("the cluster of {here} is up already{shortage}");
        return Err(Failure::new(cause, "gridctl dev status, gridctl dev down, or another --dir"));
    }
    let replicas = state.replicas().count();
    let workers = state.workers().count();
    let differs =
        |wanted: Option<u32>, has: usize| wanted.is_some_and(|wanted| wanted as usize != has);
    if differs(args.replicas, replicas) || differs(args.workers, workers) {
        let cause = format!("{here} holds a cluster of {replicas} replicas and {workers} workers");
        return Err(Failure::new(
            cause,
            format!(
                "gridctl dev up without --replicas and --workers, another --dir, or rm -r {here}"
            ),
        ));
    }
    if args.python.is_some() {
        launch::set_python(&mut state, &plan.python);
    }
    Ok(state)
}

/// Waits until all nodes are ready. Returns the milliseconds since the start, in the order of the
/// nodes.
pub(crate) fn ready(
    (state, begin): &(DevState, Instant),
    interrupt: &Interrupt,
) -> Result<Vec<u128>> {
    let replicas: Vec<&Node> = state.replicas().collect();
    let mut ready = launch::wait_replicas(&replicas, *begin, interrupt)?;
    ready.extend(launch::wait_workers(state, *begin, interrupt)?);
    Ok(ready)
}

/// Prints the nodes with their addresses and the time that each took.
pub(crate) fn show(output: Output, state: &DevState, ready: &[u128]) {
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for (node, ms) in state.nodes.iter().zip(ready) {
        let pid = node.process.as_ref().map_or(0, |process| process.pid);
        let address = node.client_address().unwrap_or_default();
        rows.push(vec![node.name.clone(), address.to_owned(), pid.to_string(), thousands(*ms)]);
        let ms = u64::try_from(*ms).unwrap_or(u64::MAX);
        items.push(json!({"name": node.name, "endpoint": address, "pid": pid, "ready_ms": ms}));
    }
    let json =
        json!({"endpoints": state.endpoints(), "dashboard": state.dashboard(), "nodes": items});
    output.show(&["node", "endpoint", "pid", "ready ms"], rows, &json);
}

/// JSON output has the URL in a field.
fn note_dashboard(output: Output, state: &DevState) {
    if let Some(url) = state.dashboard().filter(|_| !output.is_json()) {
        output.note(format_args!("dashboard: {url}"));
    }
}

/// Waits for Ctrl-C or `dev down`. Reports each process that ends by itself, once.
fn foreground(context: &Context, directory: &Path, interrupt: &Interrupt) -> Result<()> {
    let mut reported: Vec<String> = Vec::new();
    while !interrupt.raised() {
        reap_children();
        let state = DevState::expect(directory)?;
        // `dev kill` and `dev down` clear the process in dev.json, so a recorded process that is
        // gone has ended by itself.
        let dead = state.nodes.iter().filter(|node| node.process.is_some() && !node.alive());
        for node in dead {
            if !reported.contains(&node.name) {
                context.output.note(format_args!(
                    "{}; or: gridctl dev restart {}",
                    launch::ended(node),
                    node.name
                ));
                reported.push(node.name.clone());
            }
        }
        reported.retain(|name| state.node(name).is_ok_and(|node| !node.alive()));
        if state.nodes.iter().all(|node| node.process.is_none()) {
            line("the cluster was stopped");
            return Ok(());
        }
        std::thread::sleep(PROBE_PAUSE.max(Duration::from_millis(100)));
    }
    Err(Failure::interrupted())
}

fn status(context: &Context, directory: &Path) -> Result<()> {
    exit_on_interrupt();
    let state = DevState::expect(directory)?;
    let client = asker(&state)?;
    let leads = leader(&state, &client);
    let answers = |node: &Node| {
        node.client_address().is_some_and(|address| client.cluster_state(address).is_ok())
    };
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for node in &state.nodes {
        let alive = node.alive();
        let leader = leads.as_ref().is_some_and(|leader| leader.name == node.name);
        let role = match (&node.kind, alive) {
            (_, false) => "down",
            (Kind::Replica { .. }, true) if leader => "leader",
            (Kind::Replica { .. }, true) if answers(node) => "follower",
            (Kind::Replica { .. }, true) => "no answer",
            (Kind::Worker, true) => "worker",
        };
        let pid = node.process.as_ref().filter(|_| alive).map(|process| process.pid);
        let address = node.client_address().unwrap_or_default();
        let log = node.log.display().to_string();
        let shown = pid.map(|pid| pid.to_string()).unwrap_or_default();
        let metrics = node.metrics();
        let page = metrics.clone().unwrap_or_default();
        rows.push(vec![
            node.name.clone(),
            role.to_owned(),
            address.to_owned(),
            shown,
            page,
            log.clone(),
        ]);
        items.push(json!({"name": node.name, "state": role, "endpoint": address, "pid": pid,
            "metrics": metrics, "log": log}));
    }
    let leads = leads.map(|leader| json!({"name": leader.name, "term": leader.term}));
    let json = json!({
        "leader": leads,
        "endpoints": state.endpoints(),
        "dashboard": state.dashboard(),
        "nodes": items,
    });
    context.output.show(&["node", "state", "endpoint", "pid", "metrics", "log"], rows, &json);
    note_dashboard(context.output, &state);
    if let Some(down) = state.down() {
        context.output.note(down);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raftgrid_local_cluster::process::Process;

    use super::*;

    fn up(python: Option<&str>, workers: u32) -> Up {
        let python = python.map(PathBuf::from);
        Up { replicas: None, workers: Some(workers), detach: true, python, slots: 2 }
    }

    /// Saves a cluster with one worker, which uses the interpreter `/old/python`.
    fn saved(process: Option<Process>) -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let worker = Node {
            name: "worker-1".to_owned(),
            kind: Kind::Worker,
            process,
            program: PathBuf::new(),
            arguments: vec!["--python".to_owned(), "/old/python".to_owned()],
            log: PathBuf::new(),
        };
        DevState::new("dev".to_owned(), vec![worker]).save(folder.path()).expect("saved");
        folder
    }

    #[test]
    fn the_python_that_is_checked_is_that_of_the_workers() {
        let python = |folder: &tempfile::TempDir, args: &Up| python_of_workers(folder.path(), args);
        let stopped = saved(None);
        assert_eq!(
            python(&stopped, &up(None, 1)).expect("stopped"),
            Some(PathBuf::from("/old/python"))
        );
        let given = python(&stopped, &up(Some("/bin/sh"), 1)).expect("stopped");
        assert_eq!(given, Some(PathBuf::from("/bin/sh")));
        let empty = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(python(&empty, &up(Some("/bin/sh"), 0)).expect("a new cluster"), None);
        let running = saved(Process::from_pid(std::process::id().cast_signed()));
        let failure = python(&running, &up(None, 1)).expect_err("it runs").to_string();
        assert!(failure.contains("is up already"), "{failure}");
    }

    #[test]
    fn a_kill_that_leaves_no_majority_names_the_command_that_helps() {
        let process = Process::from_pid(std::process::id().cast_signed()).expect("it runs");
        let shortage = Some(
            "no majority of the replicas is running (1 of 3), so the cluster waits".to_owned(),
        );
        let mut killed = Killed {
            name: "controld-2".to_owned(),
            process,
            term: Some(3),
            successor: None,
            shortage: None,
        };
        assert!(killed_text(&killed).ends_with("the leader of term 3"));
        killed.shortage = shortage;
        let text = killed_text(&killed);
        assert!(
            text.contains("(1 of 3), so the cluster waits; gridctl dev restart controld-2 starts"),
            "{text}"
        );
    }
}
