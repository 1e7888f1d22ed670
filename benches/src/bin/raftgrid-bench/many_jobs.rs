//! `raftgrid-bench many-jobs`: failover of a new cluster, and of the same cluster after many jobs.
//!
//! Each job has one task. One thread submits the jobs and acts as their worker: it starts no
//! process, and reports the tasks in batches. The cluster deletes jobs with its default settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use futures::executor::block_on;
use futures::future::try_join_all;
use futures::{SinkExt, TryStreamExt};
use raftgrid_controllers::limits::{RETENTION_MAX_DEFAULT, RETENTION_MS_MIN};
use raftgrid_local_cluster::limits::PROBE_PAUSE;
use raftgrid_proto::etcd::StatusRequest;
use raftgrid_proto::v1::{
    GetJobRequest, HeartbeatRequest, JobPhase, ListJobsRequest, PollTaskRequest, SessionBatch,
    SubmitJobRequest, Task, TaskStatus,
};
use raftgrid_rpc::answer::ask;
use raftgrid_rpc::grpcio::{CallOption, Environment, WriteFlags};
use raftgrid_rpc::methods::{
    ETCD_PUT, ETCD_STATUS, GET_JOB, HEARTBEAT, LIST_JOBS, POLL_TASK, SESSION, SUBMIT_JOB,
};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::{Value, json};

use crate::cli::ManyJobsArgs;
use crate::failover::{caught_up, first_write};
use crate::limits::{
    CALL_TIMEOUT, HEARTBEAT_INTERVAL, JOBS_AT_ONCE, JOBS_TIMEOUT, PROGRESS_INTERVAL,
    RETENTION_TIMEOUT,
};
use crate::probe::Probe;
use crate::requests::Requests;
use crate::setup::Context;
use crate::side::Side;
use crate::spread::Spread;

const NODE: &str = "bench";

pub(crate) fn run(context: &Context, args: &ManyJobsArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let folder = context.folder()?;
    let mut side = Side::raftgrid(&folder.path().join("raftgrid"), false, &interrupt)?;
    let bench = Bench { context, interrupt, env: raftgrid_rpc::environment("bench") };
    let before = bench.failovers(&mut side, "before", args.kills)?;
    let replicas = bench.connect(&side.addresses());
    bench.fill(&replicas, args.jobs)?;
    bench.wait_for_deletion(&replicas)?;
    let after = bench.failovers(&mut side, "after", args.kills)?;
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for (jobs, [write, lease]) in [(0, before), (args.jobs, after)] {
        rows.push(vec![jobs.to_string(), write.whole(), lease.whole()]);
        json.push(json!({
            "jobs": jobs,
            "kills": args.kills,
            "write_ms": write.json(),
            "lease_ms": lease.json(),
        }));
    }
    context.output.show(
        &["jobs run", "ms to the next write", "ms to the next lease"],
        rows,
        &Value::Array(json),
    );
    Ok(())
}

struct Bench<'a> {
    context: &'a Context,
    interrupt: Interrupt,
    env: Arc<Environment>,
}

impl Bench<'_> {
    fn connect(&self, addresses: &[String]) -> Vec<Probe> {
        addresses.iter().map(|address| Probe::new(&self.env, address)).collect()
    }

    /// Returns the milliseconds from a kill of the leader to the next write, and to the next lease.
    fn failovers(&self, side: &mut Side, when: &str, kills: u64) -> Result<[Spread; 2]> {
        let mut writes = Vec::new();
        let mut leases = Vec::new();
        for kill in 1..=kills {
            // After this job, the worker is registered and healthy.
            self.run_jobs(
                &self.connect(&side.addresses()),
                BTreeSet::from([format!("{when}-{kill}-warm")]),
            )?;
            let leader = side.settled(&self.env)?;
            let survivors = self.connect(&side.others(leader));
            // Connects before the kill, so that the handshake is not part of the result.
            for survivor in &survivors {
                survivor.call(&ETCD_PUT, &Requests::new(256).put_new(), CALL_TIMEOUT)?;
            }
            let killed = Instant::now();
            side.kill(leader);
            let write = first_write(&survivors, killed)?;
            let leased = self.run_jobs(&survivors, BTreeSet::from([format!("{when}-{kill}")]))?;
            let lease = leased.duration_since(killed).as_secs_f64() * 1_000.0;
            self.context
                .output
                .note(format!("{when}, kill {kill}: write {write:.0} ms, lease {lease:.0} ms"));
            writes.push(write);
            leases.push(lease);
            side.restart(leader)?;
            caught_up(side, &self.env)?;
        }
        Ok([Spread::from_figures(writes.into_iter()), Spread::from_figures(leases.into_iter())])
    }

    fn fill(&self, replicas: &[Probe], jobs: u64) -> Result<()> {
        let begin = Instant::now();
        let mut shown = Instant::now();
        for first in (0..jobs).step_by(JOBS_AT_ONCE as usize) {
            let end = jobs.min(first + u64::from(JOBS_AT_ONCE));
            self.run_jobs(replicas, (first..end).map(|number| format!("job-{number}")).collect())?;
            if shown.elapsed() >= PROGRESS_INTERVAL || end == jobs {
                shown = Instant::now();
                let rate = end as f64 / begin.elapsed().as_secs_f64();
                self.context.output.note(format!("{end} of {jobs} jobs have run, {rate:.0}/s"));
            }
        }
        Ok(())
    }

    fn wait_for_deletion(&self, replicas: &[Probe]) -> Result<()> {
        let begin = Instant::now();
        let minutes = RETENTION_MS_MIN / 60_000;
        while let Some(oldest) = self.at_leader(replicas, next_to_delete)? {
            if begin.elapsed() > RETENTION_TIMEOUT {
                return Err(broken(format!("the cluster did not delete {oldest}")));
            }
            self.context.output.note(format!(
                "waiting for the deletion of {oldest}, {minutes} minutes after its end"
            ));
            thread::sleep(PROGRESS_INTERVAL);
        }
        Ok(())
    }

    /// Runs jobs with these names until they have ended. Returns when the first lease arrived.
    fn run_jobs(&self, replicas: &[Probe], mut open: BTreeSet<String>) -> Result<Instant> {
        self.at_leader(replicas, |leader| submit(leader, &open))?;
        let begin = Instant::now();
        let mut leased: Option<Instant> = None;
        while !open.is_empty() {
            if begin.elapsed() > JOBS_TIMEOUT {
                return Err(broken(format!("{} jobs did not end", open.len())));
            }
            let tasks = self.at_leader(replicas, poll)?;
            if tasks.is_empty() {
                // A report may have counted although its answer was an error.
                self.at_leader(replicas, |leader| forget_done(leader, &mut open))?;
            } else {
                leased = leased.or(Some(Instant::now()));
                self.at_leader(replicas, |leader| report(leader, &tasks, &mut open))?;
            }
        }
        leased.ok_or_else(|| broken("the jobs ended without a lease"))
    }

    /// Repeats `call` until it succeeds. On a busy machine, the leader can change at any time.
    fn at_leader<T>(
        &self,
        replicas: &[Probe],
        mut call: impl FnMut(&Probe) -> Result<T>,
    ) -> Result<T> {
        let begin = Instant::now();
        loop {
            self.interrupt.check()?;
            let result = match replicas.iter().find(|replica| leads(replica)) {
                Some(leader) => call(leader),
                None => Err(broken("no replica leads")),
            };
            if result.is_ok() || begin.elapsed() > JOBS_TIMEOUT {
                return result;
            }
            thread::sleep(PROBE_PAUSE);
        }
    }
}

fn broken(cause: impl ToString) -> Failure {
    Failure::new(cause.to_string(), "the logs of the servers")
}

fn option() -> CallOption {
    CallOption::default().timeout(CALL_TIMEOUT)
}

fn leads(replica: &Probe) -> bool {
    let status = replica.call(&ETCD_STATUS, &StatusRequest::new(), CALL_TIMEOUT);
    status.is_ok_and(|status| status.leader == status.get_header().member_id)
}

fn submit(leader: &Probe, names: &BTreeSet<String>) -> Result<()> {
    let mut calls = Vec::new();
    for name in names {
        let mut request =
            SubmitJobRequest { request_id: raftgrid_client::request_id(), ..Default::default() };
        let spec = request.mut_spec();
        spec.set_name(name.clone());
        spec.set_field_type("command".to_owned());
        spec.set_task_data(br#"{"argv":["true"]}"#.to_vec());
        calls.push(ask(&leader.0, &SUBMIT_JOB.method, &request, option()).map_err(broken)?);
    }
    block_on(try_join_all(calls)).map_err(broken)?;
    Ok(())
}

/// Sends a heartbeat, and returns the worker's tasks. Without an incarnation, the leader answers
/// the heartbeat at once, and returns each task until it is reported.
fn poll(leader: &Probe) -> Result<Vec<Task>> {
    let mut heartbeat = HeartbeatRequest::new();
    heartbeat.set_node_id(NODE.to_owned());
    heartbeat.set_boot_nonce(1);
    heartbeat.mut_node().set_node_id(NODE.to_owned());
    heartbeat.mut_node().mut_task_types().push("command".to_owned());
    heartbeat.mut_node().mut_capacity().set_slots(JOBS_AT_ONCE);
    leader.call(&HEARTBEAT, &heartbeat, CALL_TIMEOUT)?;
    let mut request = PollTaskRequest::new();
    request.set_node_id(NODE.to_owned());
    request.set_wait_ms(HEARTBEAT_INTERVAL.as_millis() as u32);
    request.set_max_tasks(JOBS_AT_ONCE);
    Ok(leader.call(&POLL_TASK, &request, CALL_TIMEOUT)?.tasks.into_vec())
}

/// Reports the tasks as completed. Removes the job of each accepted report from `open`.
fn report(leader: &Probe, tasks: &[Task], open: &mut BTreeSet<String>) -> Result<()> {
    let mut batch = SessionBatch::new();
    for task in tasks {
        let report = batch.calls.push_default().mut_report();
        report.set_task_id(task.task_id.clone());
        report.set_lease_epoch(task.lease_epoch);
        report.set_final_status(TaskStatus::COMPLETED);
    }
    let (mut sink, mut answers) =
        leader.0.duplex_streaming(&SESSION.method, option()).map_err(broken)?;
    block_on(sink.send((batch, WriteFlags::default()))).map_err(broken)?;
    block_on(sink.close()).map_err(broken)?;
    while let Some(answered) = block_on(answers.try_next()).map_err(broken)? {
        for (task, answer) in tasks.iter().zip(answered.get_answers()) {
            if answer.get_status() == 0 {
                open.remove(&task.job_id);
            }
        }
    }
    Ok(())
}

/// Removes jobs from `open`, up to the first one that isn't done.
fn forget_done(leader: &Probe, open: &mut BTreeSet<String>) -> Result<()> {
    while let Some(job_id) = open.first().cloned() {
        let request = GetJobRequest { job_id, ..GetJobRequest::default() };
        if leader.call(&GET_JOB, &request, CALL_TIMEOUT)?.get_job().phase != JobPhase::JOB_COMPLETED
        {
            break;
        }
        open.pop_first();
    }
    Ok(())
}

/// Returns the oldest job if the cluster has more jobs than it retains.
fn next_to_delete(leader: &Probe) -> Result<Option<String>> {
    let mut request = ListJobsRequest { limit: 1_000, ..ListJobsRequest::default() };
    let mut names: Vec<String> = Vec::new();
    loop {
        let page = leader.call(&LIST_JOBS, &request, CALL_TIMEOUT)?;
        names.extend(page.jobs.iter().map(|job| job.job_id.clone()));
        if names.len() > RETENTION_MAX_DEFAULT {
            return Ok(names.first().cloned());
        }
        if page.next_page_token.is_empty() {
            return Ok(None);
        }
        request.set_page_token(page.next_page_token);
    }
}
