//! Explains why a job can't be submitted under a name that exists: that job has ended, is paused,
//! or has other files or settings.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use raftgrid_client::Client;
use raftgrid_proto::v1::{Job, JobPhase, JobSpec};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::ago;
use serde_json::{Map, Value};

use super::rerun::next_name;
use super::rounds::phase_in_words;
use crate::packing::bundle::Bundle;

/// Differences that an error names.
const NAMED_MAX: usize = 4;

/// Fails if the job has ended or is paused. Otherwise the user would think that it runs.
pub(crate) fn check_runs(client: &Client, name: &str) -> Result<()> {
    let job = client.get_job(name)?.take_job();
    if job.get_phase() == JobPhase::JOB_PAUSED {
        let cause = format!("job {name} exists already and is paused: {}", job.get_reason());
        return Err(Failure::new(cause, format!("gridctl job resume {name}")));
    }
    if !job.get_phase().is_over() {
        return Ok(());
    }
    let hint =
        format!("gridctl job rerun {name}, or a new name such as {}", next_name(client, name)?);
    Err(Failure::new(how_it_ended(&job), hint))
}

fn how_it_ended(job: &Job) -> String {
    let name = job.get_job_id();
    let how = phase_in_words(job.get_phase());
    let when = ago(job.get_finished_at_ms() / 1_000);
    let after = match job.get_rounds_committed() {
        0 => String::new(),
        1 => ", after 1 round".to_owned(),
        rounds => format!(", after {rounds} rounds"),
    };
    format!("job {name} has ended already: it {how} {when}{after}")
}

/// Returns the error for a spec that differs from that of the job with its name.
pub(super) fn other_spec(
    client: &Client,
    old: &Job,
    new: &JobSpec,
    bundle: Option<&Bundle>,
) -> Result<Failure> {
    let name = old.get_job_id();
    let spec = old.get_spec();
    let mut what = Vec::new();
    if spec.bundle_digest != new.bundle_digest {
        what.push(format!("files{}", named(changed_files(client, spec, bundle))));
    }
    let settings = changed(&settings(spec), &settings(new));
    if !settings.is_empty() || what.is_empty() {
        // The job doesn't keep the tasks of a dag, so they can't be compared.
        what.push(format!("settings{}", named(settings)));
    }
    let mut hint = format!("--name {}", next_name(client, name)?);
    if old.get_phase().is_over() {
        hint += &format!("; gridctl job rerun {name} runs the old one again");
    }
    Ok(Failure::new(format!("job {name} exists with other {}", what.join(" and other ")), hint))
}

/// Returns the first names in parentheses, after a space. Empty if there are none.
pub(super) fn named(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    if more > 0 {
        names.push(format!("{more} more"));
    }
    if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) }
}

/// Returns nothing if the old files can't be read, because they may be deleted.
fn changed_files(client: &Client, old: &JobSpec, bundle: Option<&Bundle>) -> Vec<String> {
    let mut tar = Vec::new();
    let artifact = old.get_task().get_bundle_artifact();
    if !artifact.is_empty() && client.get_artifact(artifact, &mut tar, &mut |_, _| {}).is_err() {
        return Vec::new();
    }
    let new = bundle.map_or(&[][..], |bundle| &bundle.tar);
    let files = files(&tar).and_then(|old| Ok(changed(&old, &files(new)?)));
    files.unwrap_or_default()
}

/// Returns the mode and content of each file of a bundle. An empty bundle has none.
fn files(tar: &[u8]) -> io::Result<BTreeMap<String, (u32, Vec<u8>)>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(tar).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.display().to_string();
        let mode = entry.header().mode()?;
        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        files.insert(path, (mode, content));
    }
    Ok(files)
}

/// Returns the settings of a job by their paths, such as `train.rounds`.
fn settings(spec: &JobSpec) -> BTreeMap<String, String> {
    let mut spec = spec.clone();
    let data =
        serde_json::from_slice::<Map<String, Value>>(&spec.take_task_data()).unwrap_or_default();
    let mut settings: BTreeMap<String, String> =
        data.into_iter().map(|(key, value)| (key, value.to_string())).collect();
    // The files are compared by themselves, and the job doesn't keep a dag.
    spec.bundle_digest.clear();
    spec.dag.clear();
    if let Some(task) = spec.task.as_mut() {
        task.bundle_artifact.clear();
    }
    // The user doesn't set the mode. The cluster records it when the script starts.
    if let Some(train) = spec.train.as_mut() {
        train.clear_mode();
    }
    // The text format of protobuf: `NAME: VALUE`, and `NAME {` before the fields of a message.
    let mut path = Vec::new();
    for line in format!("{spec:#?}").lines().map(str::trim) {
        if let Some(message) = line.strip_suffix(" {") {
            path.push(message.to_owned());
        } else if line == "}" {
            path.pop();
        } else if let Some((field, value)) = line.split_once(": ") {
            path.push(field.to_owned());
            settings.entry(path.join(".")).or_default().push_str(value);
            path.pop();
        }
    }
    settings
}

/// Returns the keys whose values differ, or that only one of the maps has.
fn changed<T: PartialEq>(old: &BTreeMap<String, T>, new: &BTreeMap<String, T>) -> Vec<String> {
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    keys.into_iter().filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::packing::bundle;

    #[test]
    fn changed_new_and_missing_files_are_named() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let write =
            |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("written");
        let pack =
            || files(&bundle::pack(folder.path(), &[], &[]).expect("packed").tar).expect("a tar");
        write("train.py", "lr = 0.1");
        write("same.py", "");
        write("old.csv", "");
        let old = pack();
        write("train.py", "lr = 0.2");
        write("new.csv", "");
        fs::remove_file(folder.path().join("old.csv")).expect("removed");
        assert_eq!(changed(&old, &pack()), ["new.csv", "old.csv", "train.py"]);
        assert_eq!(changed(&old, &files(&[]).expect("no files")).len(), 3);
    }

    #[test]
    fn changed_settings_are_named_as_in_the_job_file() {
        let mut old = JobSpec::new();
        old.set_task_data(br#"{"script":"train.py","args":[]}"#.to_vec());
        old.mut_train().set_rounds(30);
        old.mut_task().set_bundle_artifact("7".to_owned());
        let mut new = old.clone();
        new.mut_task().set_bundle_artifact("8".to_owned());
        old.mut_train().set_mode(raftgrid_proto::v1::TrainMode::TRAIN_MODE_FREE);
        assert_eq!(changed(&settings(&old), &settings(&new)), [""; 0]);
        new.set_task_data(br#"{"script":"train.py","args":["--lr=1"]}"#.to_vec());
        new.mut_train().set_rounds(60);
        new.mut_task().set_queue("a: {".to_owned());
        assert_eq!(
            changed(&settings(&old), &settings(&new)),
            ["args", "task.queue", "train.rounds"]
        );
    }

    #[test]
    fn a_long_list_is_cut() {
        let names = |count: usize| (0..count).map(|number| number.to_string()).collect();
        assert_eq!(named(names(0)), "");
        assert_eq!(named(names(4)), " (0, 1, 2, 3)");
        assert_eq!(named(names(9)), " (0, 1, 2, 3, 5 more)");
    }

    #[test]
    fn an_ended_job_says_when_and_after_how_many_rounds() {
        let mut job = Job::new();
        job.set_job_id("digits".to_owned());
        job.set_phase(JobPhase::JOB_COMPLETED);
        job.set_finished_at_ms(86_400_000);
        job.set_rounds_committed(60);
        let text = how_it_ended(&job);
        assert!(text.starts_with("job digits has ended already: it completed "), "{text}");
        assert!(text.ends_with(" days ago, after 60 rounds"), "{text}");
    }
}
