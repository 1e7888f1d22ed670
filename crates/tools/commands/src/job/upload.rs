//! Uploads what a job needs from this machine: the folder of its scripts, and its inputs.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use raftgrid_client::{Client, Upload};
use raftgrid_job_files::{JobFile, LocalFiles, inputs};
use raftgrid_proto::v1::{JobSpec, TaskSpec};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, Progress};
use serde_json::json;

use super::name_conflict::named;
use crate::data::push;
use crate::packing::bundle::{self, Bundle};

/// Parts of the names of variables that usually hold a credential.
const CREDENTIAL_WORDS: [&str; 5] = ["_TOKEN", "_SECRET", "PASSWORD", "API_KEY", "ACCESS_KEY"];
const CREDENTIAL_CHARACTERS_MIN: usize = 8;

/// Uploads the files of a job, and names their artifacts in its spec. Returns the folder that it
/// packed.
pub(crate) fn upload(
    client: &Client,
    file: &mut JobFile,
    output: Output,
) -> Result<Option<Bundle>> {
    refuse_credentials(file)?;
    let bundle = pack(file)?;
    let spec = &mut file.spec;
    upload_inputs(client, spec, output)?;
    if let Some((bundle, folder)) = bundle.as_ref().zip(file.folder.as_deref()) {
        let upload = Upload { kind: "bundle".to_owned(), ..Upload::default() };
        let progress = Progress::bytes("uploading", output);
        let stored =
            client.put_artifact(&upload, &mut Cursor::new(&bundle.tar), &mut |done, all| {
                progress.set(done, all)
            });
        progress.finish();
        spec.mut_task().set_bundle_artifact(stored?.take_artifact_id());
        spec.set_bundle_digest(bundle.digest.to_vec());
        describe(bundle, folder, spec.get_task(), output);
    }
    Ok(bundle)
}

fn pack(file: &JobFile) -> Result<Option<Bundle>> {
    let Some(folder) = &file.folder else { return Ok(None) };
    file.check_packages(&LocalFiles)?;
    bundle::pack(folder, &file.needed_files(), &inputs::local_paths(&file.spec)).map(Some)
}

/// Prints the files of the job's folder that `upload` would send.
pub(super) fn show_files(file: &JobFile, output: Output) -> Result<()> {
    let (files, folders) = pack(file)?.map(|it| (it.files, it.folders)).unwrap_or_default();
    let names = |paths: &[PathBuf]| -> Vec<String> {
        paths.iter().map(|path| path.display().to_string()).collect()
    };
    let rows = names(&files).into_iter().map(|name| vec![name]).collect();
    output.show(&["file"], rows, &json!({"files": names(&files), "folders": names(&folders)}));
    Ok(())
}

/// Replaces the inputs that are paths or in a bucket with artifacts.
pub(super) fn upload_inputs(client: &Client, spec: &mut JobSpec, output: Output) -> Result<()> {
    let mut ids = BTreeMap::new();
    inputs::replace(spec, |input| {
        let is_source = inputs::local_path(input).is_some() || inputs::is_in_bucket(input);
        if is_source && !ids.contains_key(input) {
            ids.insert(input.to_owned(), push::put_by_content(client, Path::new(input), output)?);
        }
        Ok(ids.get(input).cloned())
    })
}

/// Says which folder travels, and what of it doesn't.
fn describe(bundle: &Bundle, folder: &Path, task: &TaskSpec, output: Output) {
    let without = if bundle.ignored.is_empty() {
        ""
    } else {
        ", without credentials, generated and ignored files"
    };
    let folder = folder.display();
    let ignored = named(bundle.ignored.clone());
    output.note(format_args!(
        "the tasks get the folder {folder} ({} files){without}{ignored}",
        bundle.files.len()
    ));
    if !task.requirements_file.is_empty() {
        output.note(format_args!("they get the packages of its {}", task.requirements_file));
    }
    for path in &bundle.left_out {
        output
            .note(format_args!("warning: {} is left out: it is no file or folder", path.display()));
    }
}

fn refuse_credentials(file: &JobFile) -> Result<()> {
    let mut variables = file.tasks().flat_map(|task| &task.env);
    let Some(found) = variables.find(|it| is_credential(&it.key, &it.value)) else { return Ok(()) };
    let name = &found.key;
    Err(Failure::usage(
        format!("all who may read the job would see {name}"),
        format!("gridctl secret put {name}, and secrets = [\"{name}\"] in [task]"),
    ))
}

/// Unlike `<|endoftext|>` in EOS_TOKEN, a path or a switch.
fn is_credential(name: &str, value: &str) -> bool {
    CREDENTIAL_WORDS.iter().any(|word| name.ends_with(word))
        && value.chars().count() >= CREDENTIAL_CHARACTERS_MIN
        && !value.starts_with(['<', '[', '/', '$'])
        && !value.contains(char::is_whitespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_may_be_a_credential_is_refused() {
        assert!(is_credential("HF_TOKEN", "hf_abcdefghijklmnop"));
        assert!(!is_credential("EOS_TOKEN", "<|endoftext|>"));
        assert!(!is_credential("USE_API_KEY", "true"));
        assert!(!is_credential("MODEL", "hf_abcdefghijklmnop"));
    }
}
