//! Killing and restarting one node of a dev cluster, and stopping all of its processes.

use std::path::Path;
use std::time::{Duration, Instant};

use raftgrid_client::Client;
use raftgrid_proto::v1::{Consistency, ListJobsRequest};
use raftgrid_rpc::methods::LIST_JOBS;
use rustix::process::Signal;

use crate::launch::{self, probe};
use crate::limits::{
    ELECTION_TIMEOUT, KILL_TIMEOUT, PROBE_PAUSE, PROBE_TIMEOUT, READY_TIMEOUT, STOP_GRACE,
};
use crate::process::{Process, family};
use crate::state::{DevState, Kind, Lock};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub name: String,
    pub address: String,
    pub term: u64,
}

/// Asks every running replica whether it leads. If two say so, the one with the newer term does.
pub fn leader(state: &DevState, client: &Client) -> Option<Leader> {
    let mut found: Option<Leader> = None;
    for node in state.replicas().filter(|node| node.alive()) {
        let address = node.client_address().expect("replicas have one");
        let Ok(answer) = client.cluster_state(address) else { continue };
        if answer.get_role() == "leader"
            && found.as_ref().is_none_or(|found| found.term < answer.get_term())
        {
            found = Some(Leader {
                name: node.name.clone(),
                address: address.to_owned(),
                term: answer.get_term(),
            });
        }
    }
    found
}

/// Like [`leader`], but waits for the end of an election.
fn leader_soon(state: &DevState, client: &Client, interrupt: &Interrupt) -> Result<Option<Leader>> {
    let begin = Instant::now();
    loop {
        let found = leader(state, client);
        if found.is_some() || begin.elapsed() > ELECTION_TIMEOUT {
            return Ok(found);
        }
        interrupt.check()?;
        std::thread::sleep(PROBE_PAUSE);
    }
}

/// A client with short timeouts for [`leader`]; its connections stay open between calls.
pub fn asker(state: &DevState) -> Result<Client> {
    probe(state.replicas().filter_map(|node| node.client_address()))
}

/// The outcome of [`kill`].
#[derive(Clone, Debug)]
pub struct Killed {
    pub name: String,
    pub process: Process,
    /// The term that it led; None if it was no leader.
    pub term: Option<u64>,
    /// The next leader, and the milliseconds from the signal to its first linearizable answer.
    pub successor: Option<(Leader, u128)>,
    /// Says that too few replicas are left. None if enough are.
    pub shortage: Option<String>,
}

/// Sends SIGKILL to the node that `word` names, or to the leader if it is `leader`. After the kill
/// of a leader, waits for the next one.
pub fn kill(directory: &Path, word: &str, interrupt: &Interrupt) -> Result<Killed> {
    // Before the lock is taken, which would make a missing directory.
    DevState::expect(directory)?;
    let lock = Lock::take(directory)?;
    let mut state = DevState::expect(directory)?;
    let client = asker(&state)?;
    let shortage = state.shortage();
    let led = match word {
        "leader" if shortage.is_none() => leader_soon(&state, &client, interrupt)?,
        _ => leader(&state, &client),
    };
    let name = match (word, &led) {
        ("leader", Some(leader)) => leader.name.clone(),
        ("leader", None) => {
            let down =
                state.replicas().find(|node| !node.alive()).map_or("", |node| node.name.as_str());
            return Err(match shortage {
                Some(why) => Failure::new(
                    format!("there is no leader: {why}"),
                    format!("gridctl dev restart {down}"),
                ),
                None => Failure::new(
                    "there is no leader now",
                    "gridctl dev status, and the same command after the election",
                ),
            });
        }
        (word, _) => state.node(word)?.name.clone(),
    };
    let process = state.node(&name)?.process.clone().filter(Process::alive);
    let process = process.ok_or_else(|| {
        Failure::new(format!("{name} does not run"), format!("gridctl dev restart {name}"))
    })?;
    let begin = Instant::now();
    if !process.signal(Signal::KILL) || !process.wait_gone(KILL_TIMEOUT) {
        let cause = format!("failed to kill {name} (process {})", process.pid);
        return Err(Failure::new(cause, "the same user who started it"));
    }
    state.node_mut(&name).process = None;
    save_after_stop(directory, &state);
    drop(lock);
    let term = led.filter(|leader| leader.name == name).map(|leader| leader.term);
    let shortage = state.shortage();
    let successor = match term {
        Some(term) if shortage.is_none() => {
            Some(wait_successor(&state, &client, term, begin, interrupt)?)
        }
        Some(_) | None => None,
    };
    Ok(Killed { name, process, term, successor, shortage })
}

/// Waits for a leader of a later term than `term` that answers a linearizable read, which needs a
/// quorum.
fn wait_successor(
    state: &DevState,
    client: &Client,
    term: u64,
    begin: Instant,
    interrupt: &Interrupt,
) -> Result<(Leader, u128)> {
    let read =
        ListJobsRequest { consistency: Consistency::LINEARIZABLE, limit: 1, ..Default::default() };
    while begin.elapsed() < READY_TIMEOUT {
        interrupt.check()?;
        if let Some(next) = leader(state, client).filter(|next| next.term > term)
            && client.call_on(&next.address, &LIST_JOBS, &read, PROBE_TIMEOUT).is_ok()
        {
            return Ok((next, begin.elapsed().as_millis()));
        }
        std::thread::sleep(PROBE_PAUSE / 2);
    }
    Err(Failure::new(
        format!("no replica led within {} s after the kill", READY_TIMEOUT.as_secs()),
        "gridctl dev status, and the logs it names",
    ))
}

/// Stops every process of the directory: SIGTERM to workers and then to replicas, after a grace
/// period SIGKILL to all that are left, including tasks of workers and processes of an earlier
/// gridctl. Returns the number of processes.
pub fn stop_all(directory: &Path, state: &mut DevState) -> Result<usize> {
    let roots: Vec<Process> = state.nodes.iter().filter_map(|node| node.process.clone()).collect();
    let members = family(directory, &roots);
    let workers: Vec<Process> = state.workers().filter_map(|node| node.process.clone()).collect();
    let replicas: Vec<Process> = state.replicas().filter_map(|node| node.process.clone()).collect();
    // Workers first, while there is still a leader for their reports.
    for (group, grace) in [(workers, STOP_GRACE / 2), (replicas, STOP_GRACE / 2)] {
        let begin = Instant::now();
        for process in &group {
            process.signal(Signal::TERM);
        }
        for process in &group {
            process.wait_gone(grace.saturating_sub(begin.elapsed()));
        }
    }
    let begin = Instant::now();
    loop {
        // Looked up again each time: a process may have started another one.
        let mut left = family(directory, &roots);
        left.extend(members.iter().filter(|member| member.alive()).cloned());
        if left.is_empty() {
            break;
        }
        if begin.elapsed() > KILL_TIMEOUT {
            let pids: Vec<String> = left.iter().map(|process| process.pid.to_string()).collect();
            return Err(Failure::new(
                format!("processes {} do not end", pids.join(", ")),
                "the same user who started them",
            ));
        }
        for process in &left {
            process.signal(Signal::KILL);
        }
        std::thread::sleep(PROBE_PAUSE);
    }
    for node in &mut state.nodes {
        node.process = None;
    }
    save_after_stop(directory, state);
    Ok(members.len())
}

/// Records that processes have ended. This may fail on a full disk, which does no harm: every
/// reader checks whether a recorded process still runs.
fn save_after_stop(directory: &Path, state: &DevState) {
    let _not_saved = state.save(directory);
}

/// Restarts a node. Returns its name and the milliseconds until a replica was ready or a worker was
/// running. Without a majority, a replica can't become ready, so it only needs to run.
pub fn restart(directory: &Path, word: &str, interrupt: &Interrupt) -> Result<(String, u128)> {
    DevState::expect(directory)?;
    let lock = Lock::take(directory)?;
    let mut state = DevState::expect(directory)?;
    let name = state.node(word)?.name.clone();
    if let Some(process) = state.node(&name)?.process.clone().filter(Process::alive) {
        process.signal(Signal::TERM);
        if !process.wait_gone(STOP_GRACE) {
            process.signal(Signal::KILL);
            process.wait_gone(KILL_TIMEOUT);
        }
    }
    let begin = Instant::now();
    let started = launch::start(directory, state.node_mut(&name));
    state.save(directory)?;
    drop(lock);
    started?;
    let node = state.node(&name)?;
    match node.kind {
        Kind::Replica { .. } if state.shortage().is_none() => {
            let ready = launch::wait_replicas(&[node], begin, interrupt)?;
            Ok((name, ready.first().copied().unwrap_or_default()))
        }
        Kind::Replica { .. } | Kind::Worker => {
            // A process that can't start (a wrong flag, a locked directory) ends within this time.
            std::thread::sleep(Duration::from_millis(100));
            if node.alive() {
                Ok((name, begin.elapsed().as_millis()))
            } else {
                Err(launch::ended(node))
            }
        }
    }
}
