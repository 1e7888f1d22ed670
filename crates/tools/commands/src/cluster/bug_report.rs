//! `gridctl cluster debug`: an archive for a bug report.
//!
//! The archive must have no secrets, so this file names each field of a task, job or worker that it
//! copies. Don't add text that a user or a task wrote, except names. Even the reason of a failure
//! can quote a command or its output. It reads no file: data directories have tokens, in admin.json
//! and identity.json.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::{
    Consistency, Job, ListJobsRequest, ListTasksRequest, Node, Resources, Task, TaskStatus,
};
use raftgrid_rpc::methods as rpc;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::word;
use serde_json::{Value, json};

use super::member::member_json;
use super::survey::{self, Answer, List, Reader, read_pages};
use super::{checks, state_json};
use crate::context::Context;
use raftgrid_backup::now_unix_s;

/// The folder in the archive.
const FOLDER: &str = "raftgrid-debug";

pub(super) fn run(context: &Context, target: &Path) -> Result<()> {
    exit_on_interrupt();
    let (survey, reader) = survey::collect(context, context.client()?)?;
    let mut archive = Archive::default();
    archive.add("doctor.json", Ok(json!(checks::judge(&survey))));

    let mut states = Vec::new();
    for replica in survey.replicas {
        let endpoint = replica.endpoint;
        let name = format!("metrics/{}.json", endpoint.replace(':', "_"));
        archive.add(&name, replica.metrics.map(|metrics| json!(metrics.values)));
        states.push(match replica.state {
            Ok(state) => state_json(&endpoint, &state),
            Err(cause) => json!({
                "node_id": replica.id,
                "endpoint": endpoint,
                "role": "no answer",
                "error": cause.0,
            }),
        });
    }
    archive.add("replicas.json", Ok(Value::Array(states)));
    archive.add(
        "members.json",
        survey.members.map(|members| members.iter().map(member_json).collect()),
    );
    let nodes = survey
        .nodes
        .map(|it| List { rows: it.rows.iter().map(node_json).collect(), truncated: it.truncated });
    archive.add_list("nodes.json", nodes);
    archive.add_list("jobs.json", jobs(&reader));
    // One list of all tasks would begin with the oldest, and could end before those that run.
    for status in
        [TaskStatus::PENDING, TaskStatus::ASSIGNED, TaskStatus::RUNNING, TaskStatus::FAILED]
    {
        archive.add_list(&format!("tasks-{}.json", word(status, "")), tasks(&reader, status));
    }

    let now = now_unix_s();
    let about = json!({
        "made_unix_s": now,
        "gridctl_version": env!("CARGO_PKG_VERSION"),
        "read_from": reader.endpoint,
        "missing": archive.missing,
    });
    archive.add("about.json", Ok(about));
    archive.write(target, now).map_err(|error| {
        Failure::new(
            format!("failed to write {}: {error}", target.display()),
            "a new file in a folder that you may write",
        )
    })?;
    for part in &archive.missing {
        context.output.note(format_args!("warning: the archive lacks {part}"));
    }
    let names: Vec<&str> = archive.files.iter().map(|(name, _)| name.as_str()).collect();
    let json =
        json!({"archive": target.to_string_lossy(), "files": names, "missing": archive.missing});
    context.output.done(format!("{} has {} files", target.display(), names.len()), &json);
    Ok(())
}

#[derive(Default)]
struct Archive {
    /// Names and contents.
    files: Vec<(String, String)>,
    /// Each missing part, with the cause.
    missing: Vec<String>,
}

impl Archive {
    fn add(&mut self, name: &str, value: Answer<Value>) {
        match value {
            Ok(value) => self.files.push((name.to_owned(), format!("{value:#}\n"))),
            Err(cause) => self.missing.push(format!("{name} ({cause})")),
        }
    }

    fn add_list(&mut self, name: &str, list: Answer<List<Value>>) {
        if list.as_ref().is_ok_and(|list| list.truncated) {
            self.missing.push(format!("the end of {name} (the list is too long)"));
        }
        self.add(name, list.map(|list| Value::Array(list.rows)));
    }

    /// Fails if `target` exists.
    fn write(&self, target: &Path, unix_s: u64) -> io::Result<()> {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, content) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(unix_s);
            tar.append_data(&mut header, format!("{FOLDER}/{name}"), content.as_bytes())?;
        }
        let bytes = tar.into_inner()?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(target)?;
        file.write_all(&bytes).inspect_err(|_| {
            // The error of the write is the one to report.
            let _removed = fs::remove_file(target);
        })
    }
}

fn jobs(reader: &Reader) -> Answer<List<Value>> {
    read_pages(|token| {
        let mut request = ListJobsRequest::new();
        request.set_consistency(Consistency::LOCAL);
        request.set_limit(PAGE_ROWS_MAX);
        request.set_page_token(token);
        let mut page = reader.call(&rpc::LIST_JOBS, &request)?;
        let rows: Vec<Value> = page.get_jobs().iter().map(job_json).collect();
        Ok((rows, page.take_next_page_token()))
    })
}

fn tasks(reader: &Reader, status: TaskStatus) -> Answer<List<Value>> {
    read_pages(|token| {
        let mut request = ListTasksRequest::new();
        request.set_consistency(Consistency::LOCAL);
        request.set_status_filter(status);
        request.set_limit(PAGE_ROWS_MAX);
        request.set_page_token(token);
        let mut page = reader.call(&rpc::LIST_TASKS, &request)?;
        let rows: Vec<Value> = page.get_tasks().iter().map(task_json).collect();
        Ok((rows, page.take_next_page_token()))
    })
}

fn node_json(node: &Node) -> Value {
    json!({
        "node": node.get_node_id(), "address": node.get_address(), "version": node.get_version(),
        "os": node.get_os(), "arch": node.get_arch(), "status": word(node.get_status(), ""),
        "eligibility": word(node.get_eligibility(), ""), "problem": node.get_problem(),
        "last_heartbeat": node.get_last_heartbeat(), "active_tasks": node.get_active_tasks(),
        "cpu_usage": node.get_cpu_usage(), "memory_usage": node.get_memory_usage(),
        "capacity": resources_json(node.get_capacity()),
        "allocated": resources_json(node.get_allocated()),
        "task_types": node.get_task_types(), "unable": node.get_unable(),
    })
}

fn job_json(job: &Job) -> Value {
    json!({
        "job": job.get_job_id(), "phase": job.status,
        "created_at_ms": job.get_created_at_ms(), "finished_at_ms": job.get_finished_at_ms(),
        "rounds_committed": job.get_rounds_committed(), "accepted": job.get_accepted(),
        "stale": job.get_stale(),
        "rejected": job.get_rejected(),
        "mismatches": job.get_mismatches(),
    })
}

fn task_json(task: &Task) -> Value {
    json!({
        "task": task.get_task_id(), "type": task.get_task_type(), "job": task.get_job_id(),
        "queue": task.get_queue(), "phase": word(task.get_phase(), "PHASE_"),
        "node": task.get_assigned_node_id(),
        "attempt": task.get_attempt(),
        "lease_epoch": task.get_lease_epoch(),
        "priority": task.get_spec().get_priority(),
        "resources": resources_json(task.get_spec().get_resources()),
        "created_at": task.get_created_at(), "started_at": task.get_started_at(),
        "completed_at": task.get_completed_at(),
    })
}

fn resources_json(resources: &Resources) -> Value {
    json!({
        "cpu_milli": resources.get_cpu_milli(), "memory_bytes": resources.get_memory_bytes(),
        "gpus": resources.get_gpus(), "slots": resources.get_slots(),
    })
}
