//! Arrays and sweeps: jobs that run one task for each index. Owns the table `ArrayChunk`.
//!
//! An array of a million elements starts as a single row. Its elements become tasks in the order of
//! their index, and only a window of them is open at a time (see `elements`). Two bitmaps record
//! the elements that succeeded and failed, `ARRAY_CHUNK` elements to a row. So the cost of a
//! command doesn't depend on the length of the array. A single row for all bits would have 250 KB,
//! and the end of each element would write it again.

use raftgrid_proto::v1::{ArrayChunkRow, JobRow, JobSpec, Label, TaskRow, TaskStatus};
use serde_json::{Map, Value};

use super::job_phase::JobEnd;
use crate::error::Fault;
use crate::keys;
use crate::limits::{
    ARRAY_CHUNK, ARRAY_ELEMENTS_MAX, ARRAY_WINDOW_DEFAULT, ARRAY_WINDOW_MAX,
    PARAMETER_NAME_BYTES_MAX, SWEEP_BYTES_MAX, SWEEP_PARAMETERS_MAX,
};
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::rows::Table;
use crate::tables::JobTable;

/// Keys that the state machine adds to the JSON data of each element.
const RESERVED_KEYS: [&str; 2] = ["array_index", "parameters"];

pub(crate) fn is_array(spec: &JobSpec) -> bool {
    spec.array.is_some() || !spec.sweep.is_empty()
}

/// Returns the number of elements. The spec must have been checked.
pub(crate) fn element_count(spec: &JobSpec) -> u32 {
    if spec.sweep.is_empty() {
        return spec.get_array().count;
    }
    let combinations = spec.get_sweep().iter().map(|parameter| parameter.values.len() as u64);
    u32::try_from(combinations.fold(1_u64, u64::saturating_mul)).unwrap_or(u32::MAX)
}

/// Returns the tasks that one element opens: itself, and the trainers of a job that it stands for.
pub fn tasks_of_element(spec: &JobSpec) -> u32 {
    1 + spec.get_array().get_train().tasks()
}

/// Returns how many elements may be open tasks at a time.
pub(crate) fn window(spec: &JobSpec) -> u32 {
    let tasks = tasks_of_element(spec);
    match spec.get_array().max_parallel {
        0 => (ARRAY_WINDOW_DEFAULT / tasks).max(1),
        most => most.min(ARRAY_WINDOW_MAX / tasks),
    }
}

pub(crate) fn check(spec: &JobSpec) -> Result<(), Fault> {
    let array = spec.get_array();
    if !spec.sweep.is_empty() && array.count != 0 {
        return Err(invalid(
            "spec.array.count",
            "a sweep has as many elements as combinations; leave it out",
        ));
    }
    check_sweep(spec)?;
    let count = u64::from(element_count(spec));
    if count == 0 || count > ARRAY_ELEMENTS_MAX {
        return Err(invalid(
            "spec.array.count",
            format!("must be 1 to {ARRAY_ELEMENTS_MAX} elements, is {count}"),
        ));
    }
    if array.max_parallel > ARRAY_WINDOW_MAX {
        let why = format!("must be at most {ARRAY_WINDOW_MAX}, is {}", array.max_parallel);
        return Err(invalid("spec.array.max_parallel", why));
    }
    let data: Map<String, Value> = serde_json::from_slice(&spec.task_data).map_err(|cause| {
        invalid("spec.task_data", format!("must be a JSON object for an array: {cause}"))
    })?;
    match RESERVED_KEYS.iter().find(|key| data.contains_key(**key)) {
        Some(key) => Err(invalid(
            "spec.task_data",
            format!("\"{key}\" is set for each element; use another key"),
        )),
        None => Ok(()),
    }
}

fn check_sweep(spec: &JobSpec) -> Result<(), Fault> {
    let list = spec.get_sweep();
    if list.len() > SWEEP_PARAMETERS_MAX {
        return Err(invalid(
            "spec.sweep",
            format!("has {} parameters, at most {SWEEP_PARAMETERS_MAX} are allowed", list.len()),
        ));
    }
    let mut bytes = 0;
    let mut names = std::collections::BTreeSet::new();
    for parameter in list {
        let name = &parameter.name;
        let valid_characters =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let starts_with_letter = name.bytes().next().is_some_and(|byte| byte.is_ascii_alphabetic());
        if !valid_characters || !starts_with_letter || name.len() > PARAMETER_NAME_BYTES_MAX {
            let why = format!("must be a letter, then letters, digits and '_', is \"{name}\"");
            return Err(invalid("spec.sweep.name", why));
        }
        if !names.insert(name.to_ascii_uppercase()) {
            return Err(invalid(
                "spec.sweep",
                format!("two parameters are called {name} (case is ignored)"),
            ));
        }
        if parameter.values.is_empty() {
            return Err(invalid(&format!("spec.sweep.{name}"), "needs at least one value"));
        }
        for value in parameter.get_values() {
            bytes += value.len();
            serde_json::from_str::<Value>(value).map_err(|cause| {
                invalid(&format!("spec.sweep.{name}"), format!("each value must be JSON: {cause}"))
            })?;
        }
    }
    if bytes > SWEEP_BYTES_MAX {
        return Err(invalid(
            "spec.sweep",
            format!("has {bytes} bytes of values, at most {SWEEP_BYTES_MAX} are allowed"),
        ));
    }
    Ok(())
}

/// What distinguishes the task of an element from the others of its array.
pub(crate) struct Element {
    pub(crate) index: u32,
    pub(crate) count: u32,
    pub(crate) parameters: Vec<Label>,
}

pub(crate) fn element(spec: &JobSpec, index: u32) -> Element {
    Element { index, count: element_count(spec), parameters: parameters(spec, index) }
}

/// Returns the parameters of an element in the order of the sweep. The last one changes fastest.
fn parameters(spec: &JobSpec, index: u32) -> Vec<Label> {
    let mut rest = index as usize;
    let mut list: Vec<Label> = Vec::new();
    for parameter in spec.get_sweep().iter().rev() {
        let values = parameter.get_values();
        let value = values[rest % values.len()].clone();
        rest /= values.len();
        list.push(Label { key: parameter.name.clone(), value, ..Label::default() });
    }
    list.reverse();
    list
}

/// Returns the array's JSON object with the element's index and parameters in front. `check` made
/// sure that the object has no such keys.
pub(crate) fn element_data(spec: &JobSpec, element: &Element) -> Vec<u8> {
    let text = String::from_utf8_lossy(&spec.task_data);
    let fields = text.trim().strip_prefix('{').unwrap_or_default().trim_start();
    let mut data = format!("{{\"array_index\":{}", element.index);
    if !element.parameters.is_empty() {
        let pairs: Vec<String> = element
            .parameters
            .iter()
            .map(|label| format!("{}:{}", Value::from(label.key.as_str()), label.value))
            .collect();
        data.push_str(&format!(",\"parameters\":{{{}}}", pairs.join(",")));
    }
    if !fields.starts_with('}') {
        data.push(',');
    }
    data.push_str(fields);
    data.into_bytes()
}

/// Returns the byte of a chunk's bitmap that holds the element, and its mask.
fn bit_position(index: u32) -> (usize, u8) {
    let offset = index % ARRAY_CHUNK;
    ((offset / 8) as usize, 1 << (offset % 8))
}

pub(crate) fn is_marked(bits: &[u8], index: u32) -> bool {
    let (byte, mask) = bit_position(index);
    bits.get(byte).is_some_and(|bits| bits & mask != 0)
}

pub(crate) fn mark(bits: &mut Vec<u8>, index: u32, on: bool) {
    let (byte, mask) = bit_position(index);
    if bits.len() <= byte {
        bits.resize(byte + 1, 0);
    }
    if on {
        bits[byte] |= mask;
    } else {
        bits[byte] &= !mask;
    }
}

/// Records the end of an element's task, and decides whether the array has ended, too.
pub(crate) fn element_ended(
    machine: &mut Machine<'_>,
    task_row: &TaskRow,
    mut job_row: JobRow,
) -> Result<Option<JobEnd>, Fault> {
    let task = task_row.get_task();
    let sequence = job_row.sequence;
    let index = task.array_index;
    let chunk_number = u64::from(index / ARRAY_CHUNK);
    let mut chunk: ArrayChunkRow =
        read::array_chunk(&machine.rows, sequence, chunk_number)?.unwrap_or_default();
    assert!(
        !is_marked(&chunk.completed, index) && !is_marked(&chunk.failed, index),
        "element {index} of {} ended twice",
        task.job_id
    );
    if task.status == TaskStatus::COMPLETED {
        mark(&mut chunk.completed, index, true);
        job_row.elements_completed += 1;
    } else {
        mark(&mut chunk.failed, index, true);
        job_row.elements_failed += 1;
        if job_row.first_failure.is_empty() {
            job_row.first_failure = format!("task {}: {}", task.task_id, task.failure_reason);
        }
    }
    machine.put(Table::ArrayChunk, keys::pair(sequence, chunk_number), &chunk);
    let count = u64::from(element_count(job_row.get_job().get_spec()));
    let is_last = job_row.open_tasks == 0
        && job_row.retry_left == 0
        && u64::from(job_row.next_element) == count;
    let failed = job_row.elements_failed;
    let end = match failed {
        _ if !is_last => None,
        0 => Some(JobEnd::Done),
        _ => Some(JobEnd::Failed(format!(
            "{failed} of {count} elements failed; the first: {}",
            job_row.first_failure
        ))),
    };
    JobTable::put(machine, job_row);
    Ok(end)
}
