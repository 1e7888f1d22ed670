//! The clients that put load on a cluster.
//!
//! Some compete for registers. Others submit tasks, each of which must be created exactly once. A
//! third kind of operation retries cancelled tasks, and each retry must create exactly one copy.
//!
//! A register is a task. It doesn't exist at first. Several clients try to create it with a task
//! id, which is a compare-and-swap from nothing, and cancelling the task seals it. The task's id is
//! the key, the tag in its payload is the value, and its revision is the version.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use raftgrid_client::request_id;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{CANCEL_TASK, RETRY_TASK, SUBMIT_TASK};
use raftgrid_simulator::linearizability::{Answer, Done, Kind, Op, Outcome, TaskEvent, Value};

use crate::calls::{Caller, WriteOutcome, data_with_tag, tag_in, unplaceable_spec};
use crate::limits::{FREQUENT_RETRY_TIMEOUT, KEYS_AT_ONCE, OPS_PER_KEY};
use crate::load_state::{Shared, read_task};
use crate::record::Submission;

/// The number of clients of each kind.
#[derive(Clone, Copy, Debug)]
pub struct ClientCounts {
    /// Clients that compete for registers.
    pub registers: u64,
    /// Clients that submit tasks whose ids the server chooses.
    pub submitters: u64,
    /// Simulated workers that take these tasks and report results.
    pub workers: u64,
    /// Clients that use raftgrid's keys through the etcd API.
    pub kv: u64,
}

/// The running clients.
pub struct Load {
    pub shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts all clients.
    pub fn start(shared: Shared, clients: ClientCounts) -> Result<Self> {
        let shared = Arc::new(shared);
        let mut threads = Vec::new();
        let mut spawn = |name: String, body: Box<dyn FnOnce() + Send>| -> Result<()> {
            let thread = std::thread::Builder::new()
                .name(name)
                .spawn(body)
                .context("failed to start a client")?;
            threads.push(thread);
            Ok(())
        };
        for client in 0..clients.registers {
            let caller = shared.caller(100 + client)?;
            let shared = shared.clone();
            spawn(
                format!("register-{client}"),
                Box::new(move || registers(&shared, caller, client as u32)),
            )?;
        }
        for client in 0..clients.submitters {
            let mut caller = shared.caller(200 + client)?;
            let shared = shared.clone();
            if client == 0 {
                caller.attempt_timeout = FREQUENT_RETRY_TIMEOUT;
            }
            spawn(format!("submit-{client}"), Box::new(move || submissions(&shared, caller)))?;
        }
        for number in 0..clients.workers {
            let caller = shared.caller(300 + number)?;
            let shared = shared.clone();
            spawn(
                format!("worker-{number}"),
                Box::new(move || crate::worker::run(&shared, caller, number)),
            )?;
        }
        for client in 0..clients.kv {
            let caller = shared.caller(600 + client)?;
            let shared = shared.clone();
            spawn(
                format!("kv-{client}"),
                Box::new(move || crate::kv::client(&shared, caller, client as u32)),
            )?;
        }
        Ok(Self { shared, threads })
    }

    /// Adds a client. It must return soon after `Shared::stopping` returns true. Its error is a
    /// violation.
    pub fn add(
        &mut self,
        name: &str,
        client: impl FnOnce(&Shared) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let shared = self.shared.clone();
        let body = move || {
            if let Err(error) = client(&shared) {
                shared.record.add_violation(format!("{error:#}"));
            }
        };
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(body)
            .context("failed to start a client")?;
        self.threads.push(thread);
        Ok(())
    }

    /// Stops the clients and waits for their last operations.
    pub fn stop(self) -> Arc<Shared> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            if thread.join().is_err() {
                self.shared.record.add_violation("a client of the harness panicked".to_owned());
            }
        }
        self.shared
    }
}

fn registers(shared: &Shared, mut caller: Caller, client: u32) {
    while !shared.stopping() {
        let base = shared.next_op() / OPS_PER_KEY;
        let key = format!("reg-{}", base + caller.rng.below(KEYS_AT_ONCE));
        match caller.rng.below(20) {
            0..=4 => submit_register(shared, &mut caller, client, key),
            5 | 6 => cancel(shared, &mut caller, client, key),
            // Older keys must still have their last value.
            7 if base > KEYS_AT_ONCE => {
                let old = format!("reg-{}", caller.rng.below(base));
                read_register(shared, &mut caller, client, old);
            }
            8 => retry_cancelled_task(shared, &mut caller, &key),
            _ => read_register(shared, &mut caller, client, key),
        }
        shared.pause();
    }
}

fn note(shared: &Shared, client: u32, key: String, kind: Kind, invoked: u64, outcome: Outcome) {
    if outcome != Outcome::Unknown && kind != Kind::Read {
        shared.record.ack(invoked);
    }
    shared.record.op(Op { client, key, kind, invoked, outcome });
}

fn submit_register(shared: &Shared, caller: &mut Caller, client: u32, key: String) {
    let tag = shared.tag();
    let mut request = SubmitTaskRequest::new();
    request.set_task_type("command".to_owned());
    request.set_task_data(data_with_tag(tag));
    request.set_task_id(key.clone());
    request.set_request_id(request_id());
    request.set_spec(unplaceable_spec());
    let invoked = shared.record.now();
    let result = caller.write(&SUBMIT_TASK, &request);
    let at = shared.record.now();
    let outcome = match result {
        WriteOutcome::Done(response) => {
            let position = Some(response.position);
            Outcome::Done(Done { at, answer: Answer::Accepted, position, version: None })
        }
        WriteOutcome::Refused(_) => {
            Outcome::Done(Done { at, answer: Answer::Refused, position: None, version: None })
        }
        WriteOutcome::Unknown => Outcome::Unknown,
    };
    note(shared, client, key, Kind::Swap { expect: None, tag }, invoked, outcome);
}

fn cancel(shared: &Shared, caller: &mut Caller, client: u32, key: String) {
    let request =
        CancelTaskRequest { task_id: key.clone(), request_id: request_id(), ..Default::default() };
    let invoked = shared.record.now();
    let result = caller.write(&CANCEL_TASK, &request);
    let at = shared.record.now();
    let outcome = match result {
        WriteOutcome::Done(response) => {
            let version = Some(response.get_task().revision);
            Outcome::Done(Done { at, answer: Answer::Accepted, position: None, version })
        }
        WriteOutcome::Refused(_) => {
            Outcome::Done(Done { at, answer: Answer::Refused, position: None, version: None })
        }
        WriteOutcome::Unknown => Outcome::Unknown,
    };
    note(shared, client, key, Kind::Seal, invoked, outcome);
}

fn read_register(shared: &Shared, caller: &mut Caller, client: u32, key: String) {
    let invoked = shared.record.now();
    let Some(response) = caller.read(&key) else { return };
    let at = shared.record.now();
    let found = response.found.then(|| {
        let task = response.get_task();
        // The checkers report a tag that can't be decoded as a value that no client wrote.
        Value {
            tag: tag_in(&task.task_data).unwrap_or(0),
            sealed: task.status == TaskStatus::FAILED,
        }
    });
    let version = response.found.then(|| response.get_task().revision);
    let done =
        Done { at, answer: Answer::Found(found), position: Some(response.read_position), version };
    note(shared, client, key, Kind::Read, invoked, Outcome::Done(done));
}

/// Retries a cancelled task. Each retry creates a copy, so only the request id prevents duplicates.
fn retry_cancelled_task(shared: &Shared, caller: &mut Caller, key: &str) {
    // Retrying a pending task would only end its wait and create no copy.
    let over =
        caller.read(key).is_some_and(|it| it.found && it.get_task().status == TaskStatus::FAILED);
    if !over {
        return;
    }
    let request = RetryTaskRequest {
        task_id: key.to_owned(),
        request_id: request_id(),
        ..Default::default()
    };
    let invoked = shared.record.now();
    match caller.write(&RETRY_TASK, &request) {
        WriteOutcome::Done(_) => {
            shared.record.ack(invoked);
            shared.record.copy(key, true);
        }
        WriteOutcome::Refused(error) => shared
            .record
            .add_violation(format!("a retry of the cancelled task {key} was refused: {error}")),
        WriteOutcome::Unknown => shared.record.copy(key, false),
    }
}

fn submissions(shared: &Shared, mut caller: Caller) {
    let mut known: Vec<String> = Vec::new();
    while !shared.stopping() {
        if !known.is_empty() && caller.rng.one_in(3) {
            let task = caller.rng.pick(&known).clone();
            read_task(shared, &mut caller, &task);
        } else if let Some(task) = submit_new_task(shared, &mut caller) {
            known.push(task);
        }
        shared.pause();
    }
}

fn submit_new_task(shared: &Shared, caller: &mut Caller) -> Option<String> {
    let tag = shared.tag();
    let mut request = SubmitTaskRequest::new();
    request.set_task_type("command".to_owned());
    request.set_task_data(data_with_tag(tag));
    request.set_request_id(request_id());
    // Most tasks stay pending. The simulated workers run the others.
    if !caller.rng.one_in(4) {
        request.set_spec(unplaceable_spec());
    }
    let invoked = shared.record.now();
    let result = caller.write(&SUBMIT_TASK, &request);
    let at = shared.record.now();
    let accepted = match result {
        WriteOutcome::Done(response) => Some(response.task_id),
        WriteOutcome::Refused(error) => {
            shared.record.add_violation(format!("a new submission was refused: {error}"));
            None
        }
        WriteOutcome::Unknown => None,
    };
    if let Some(task) = &accepted {
        shared.record.ack(invoked);
        shared.record.task_event(TaskEvent::Submitted { task: task.clone(), at });
    }
    shared.record.submission(Submission { tag, accepted: accepted.clone() });
    accepted
}
