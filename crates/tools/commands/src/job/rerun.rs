//! `gridctl job rerun`: submits an ended job again under a new name, with the files that it had.

use protobuf::Message;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{DagEdge, DagTask, GetJobResponse, JobSpec, Task, TrainSpec};
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::json;
use structopt::StructOpt;

use crate::context::Context;

/// Names that are tried if none is given.
const NAMES_MAX: u64 = 1_000;

#[derive(Clone, Debug, StructOpt)]
pub struct Rerun {
    /// Name of a job that has ended
    #[structopt(value_name = "NAME")]
    pub job: String,
    /// Name of the new job [default: NAME-2, NAME-3, …]
    #[structopt(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Wait until the new job ends; fail if it fails
    #[structopt(long)]
    pub wait: bool,
}

pub fn run(context: &Context, args: &Rerun) -> Result<()> {
    let client = context.client()?;
    let old = client.get_job(&args.job)?;
    if !old.get_job().get_phase().is_over() {
        let cause = format!("job {} has not ended", args.job);
        return Err(Failure::new(cause, format!("gridctl job cancel {} first", args.job)));
    }
    let mut spec = spec_of(old);
    let name = match &args.name {
        Some(name) => name.clone(),
        None => next_name(&client, &args.job)?,
    };
    name.clone_into(&mut spec.name);
    match client.submit_job(spec) {
        Ok(answer) if answer.get_existing() => {
            return Err(ClientError::AlreadyExists(format!("job {name}")).into());
        }
        Ok(_) => {}
        // Its files may have been deleted.
        Err(ClientError::Invalid(cause)) => {
            let cause = format!("job {} can't run again: {cause}", args.job);
            return Err(Failure::new(cause, "gridctl job submit, which uploads the files again"));
        }
        Err(ClientError::NotFound(cause)) => {
            return Err(Failure::new(
                format!("job {} can't run again: {cause}", args.job),
                "create it again",
            ));
        }
        Err(error) => return Err(error.into()),
    }
    if args.wait {
        context.output.note(format_args!("job {name} submitted"));
        return super::wait(context, &client, &name);
    }
    let text = format!("job {name} submitted, with the files of job {}", args.job);
    context.output.done(text, &json!({"job": name, "rerun_of": args.job}));
    Ok(())
}

/// Returns a name after `old` that no job has.
pub(super) fn next_name(client: &Client, old: &str) -> Result<String> {
    for name in next_names(old) {
        match client.get_job(&name) {
            // Names are global, so another group may have this one.
            Ok(_) | Err(ClientError::Denied(_)) => {}
            Err(ClientError::NotFound(_)) => return Ok(name),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::new(
        format!("jobs with the next {NAMES_MAX} names after {old} exist"),
        "--name NAME",
    ))
}

/// `digits` is followed by `digits-2`, and `digits-2` by `digits-3`.
fn next_names(old: &str) -> impl Iterator<Item = String> + '_ {
    let numbered =
        old.rsplit_once('-').and_then(|(base, number)| Some((base, number.parse::<u32>().ok()?)));
    let (base, number) = numbered.unwrap_or((old, 1));
    (1..=NAMES_MAX).map(move |step| format!("{base}-{}", u64::from(number) + step))
}

/// Returns the spec that the job was submitted with. That of a dag is made from its tasks, because
/// the job doesn't keep it.
fn spec_of(mut old: GetJobResponse) -> JobSpec {
    let job_id = old.get_job().get_job_id().to_owned();
    let mut spec = old.mut_job().take_spec();
    if spec.get_field_type() == "dag" {
        spec.dag = old.take_tasks().into_iter().map(|task| dag_task(&job_id, task)).collect();
    }
    raftgrid_job_files::inputs::keep_within_run(&mut spec);
    if let Some(task) = spec.task.as_mut() {
        // The tasks that it waited for have ended.
        task.depends_on.clear();
    }
    let of_dag = spec.dag.iter_mut().filter_map(|task| task.spec.as_mut());
    // A deadline was a point in time of the old run.
    spec.task.as_mut().into_iter().chain(of_dag).for_each(|task| task.deadline_unix_ms = 0);
    spec
}

fn dag_task(job_id: &str, mut task: Task) -> DagTask {
    let name = |id: &str| {
        id.strip_prefix(job_id).and_then(|id| id.strip_prefix('/')).unwrap_or(id).to_owned()
    };
    let mut spec = task.take_spec();
    let edge = |dependency: raftgrid_proto::v1::Dependency| DagEdge {
        name: name(&dependency.task_id),
        condition: dependency.condition,
        ..DagEdge::default()
    };
    let depends_on = spec.take_depends_on().into_iter().map(edge).collect();
    DagTask {
        name: name(&task.task_id),
        field_type: task.take_task_type(),
        task_data: task.take_task_data(),
        spec: Some(spec).into(),
        train: TrainSpec::parse_from_bytes(&task.train)
            .ok()
            .filter(|_| !task.train.is_empty())
            .into(),
        depends_on,
        ..DagTask::default()
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{Condition, Dependency};

    use super::*;

    #[test]
    fn the_next_name_counts_on() {
        let first = |old| next_names(old).next().expect("there are many");
        let names = ["digits", "digits-2", "run-2024-01", "a-b"].map(first);
        assert_eq!(names, ["digits-2", "digits-3", "run-2024-2", "a-b-2"]);
    }

    #[test]
    fn the_spec_of_a_dag_is_made_from_its_tasks() {
        let mut old = GetJobResponse::new();
        old.mut_job().set_job_id("d".to_owned());
        old.mut_job().mut_spec().set_field_type("dag".to_owned());
        let task = |id: &str, after: &[&str]| {
            let mut task =
                Task { task_id: id.to_owned(), task_type: "command".to_owned(), ..Task::default() };
            let dependency = |id: &&str| Dependency {
                task_id: (*id).to_owned(),
                condition: Condition::WHEN_ENDED,
                ..Dependency::default()
            };
            task.mut_spec().depends_on = after.iter().map(dependency).collect();
            task
        };
        old.set_tasks(vec![task("d/load", &[]), task("d/train", &["d/load"])].into());
        let spec = spec_of(old);
        assert_eq!(spec.dag[1].name, "train");
        assert_eq!(
            (&*spec.dag[1].depends_on[0].name, spec.dag[1].depends_on[0].condition),
            ("load", Condition::WHEN_ENDED)
        );
        assert!(spec.dag[1].get_spec().depends_on.is_empty());
    }
}
