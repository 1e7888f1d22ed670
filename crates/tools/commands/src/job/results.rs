//! `gridctl job results`: a row for each element of a sweep or array, with its parameters and
//! results.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{ListTasksRequest, Task};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{json_or_text, word};
use serde_json::{Map, Value, json};
use structopt::StructOpt;

use crate::context::Context;
use crate::task::brief::brief;
use crate::task::task_table;

/// The worker reports these for a program that has set no result.
const EXIT_FIELDS: [&str; 2] = ["exit_code", "stdout_tail"];
/// The JSON has all results.
const RESULT_COLUMNS_MAX: usize = 12;

#[derive(Debug, StructOpt)]
pub struct Results {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Parameter or result to sort by, the lowest first
    #[structopt(long, value_name = "COLUMN")]
    pub sort: Option<String>,
    /// Sort the highest first
    #[structopt(long, requires = "sort")]
    pub descending: bool,
}

struct Element {
    id: String,
    status: String,
    parameters: Map<String, Value>,
    results: Map<String, Value>,
}

fn fields(json: &str) -> Map<String, Value> {
    match json_or_text(json) {
        Value::Object(fields) => {
            fields.into_iter().filter(|(name, _)| !EXIT_FIELDS.contains(&name.as_str())).collect()
        }
        _ if json.is_empty() => Map::new(),
        other => Map::from_iter([("result".to_owned(), other)]),
    }
}

impl Element {
    /// A training also has the metrics of its newest round. Its job counts, because it may have
    /// been resumed.
    fn read(client: &Client, task: &Task) -> Result<Self> {
        let mut status = word(task.status, "");
        let mut results = fields(&task.result_data);
        match (!task.train.is_empty()).then(|| client.get_job(&task.task_id)) {
            Some(Ok(answer)) => {
                let job = answer.get_job();
                status = job.status.clone();
                results = fields(&job.metrics_json);
                results.extend(fields(&job.result_json));
            }
            None | Some(Err(ClientError::NotFound(_))) => {}
            Some(Err(error)) => return Err(error.into()),
        }
        let parameters =
            task.parameters.iter().map(|it| (it.key.clone(), json_or_text(&it.value))).collect();
        Ok(Self { id: task.task_id.clone(), status, parameters, results })
    }

    fn value(&self, column: &str) -> Option<&Value> {
        self.results
            .get(column)
            .or_else(|| self.parameters.get(column))
            .filter(|value| !value.is_null())
    }
}

/// Elements without a value come last in both directions.
fn compare(a: Option<&Value>, b: Option<&Value>, descending: bool) -> Ordering {
    let (Some(a), Some(b)) = (a, b) else { return a.is_none().cmp(&b.is_none()) };
    let order = match (a.as_f64(), b.as_f64()) {
        (Some(a), Some(b)) => a.total_cmp(&b),
        (None, None) => a.to_string().cmp(&b.to_string()),
        // A loss of "NaN" is never the best one.
        (a, b) => return a.is_none().cmp(&b.is_none()),
    };
    if descending { order.reverse() } else { order }
}

fn cell(value: Option<&Value>) -> String {
    value.map_or_else(String::new, |value| {
        brief(&value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    })
}

pub(super) fn run(context: &Context, args: &Results) -> Result<()> {
    let client = context.client()?;
    let name = &args.name;
    let job = client.get_job(name)?.take_job();
    if !job.has_elements() {
        return Err(Failure::new(
            format!("job {name} is no sweep or array"),
            format!("gridctl job describe {name}"),
        ));
    }
    let mut elements = read_elements(&client, name)?;
    let parameters: Vec<&str> =
        job.get_spec().sweep.iter().map(|parameter| parameter.name.as_str()).collect();
    let is_single = |(_, value): &(&String, &Value)| !value.is_array() && !value.is_object();
    let results: BTreeSet<String> = elements
        .iter()
        .flat_map(|it| &it.results)
        .filter(is_single)
        .map(|(name, _)| name.clone())
        .collect();
    if let Some(column) = &args.sort {
        if !results.is_empty()
            && !results.contains(column)
            && !parameters.contains(&column.as_str())
        {
            let known: Vec<&str> =
                parameters.iter().copied().chain(results.iter().map(String::as_str)).collect();
            return Err(Failure::usage(
                format!("job {name} has no column {column}"),
                format!("one of {}", known.join(", ")),
            ));
        }
        elements.sort_by(|a, b| compare(a.value(column), b.value(column), args.descending));
    }
    let is_shown = |(at, name): &(usize, &String)| {
        *at < RESULT_COLUMNS_MAX || Some(*name) == args.sort.as_ref()
    };
    let results: Vec<&str> =
        results.iter().enumerate().filter(is_shown).map(|(_, name)| name.as_str()).collect();
    let row = |it: &Element| {
        let values = parameters
            .iter()
            .map(|name| it.parameters.get(*name))
            .chain(results.iter().map(|name| it.results.get(*name)));
        [it.id.clone(), it.status.clone()].into_iter().chain(values.map(cell)).collect()
    };
    let headers = [&["element", "status"], &parameters[..], &results].concat();
    context.output.show(
        &headers,
        elements.iter().map(row).collect(),
        &Value::Array(elements.iter().map(element_json).collect()),
    );
    if (elements.len() as u64) < job.get_elements().count {
        context.output.note(format_args!(
            "{} of {} elements have a task",
            elements.len(),
            job.get_elements().count
        ));
    }
    Ok(())
}

fn read_elements(client: &Client, job: &str) -> Result<Vec<Element>> {
    let request = ListTasksRequest { job_id: job.to_owned(), ..ListTasksRequest::default() };
    let (tasks, _) = task_table::list(client, request, usize::MAX)?;
    // A retried element has several tasks. The newest one counts.
    let tasks: BTreeMap<u32, Task> =
        tasks.into_iter().map(|task| (task.array_index, task)).collect();
    tasks.values().map(|task| Element::read(client, task)).collect()
}

fn element_json(element: &Element) -> Value {
    json!({
        "element": element.id,
        "status": element.status,
        "parameters": element.parameters,
        "results": element.results,
    })
}
