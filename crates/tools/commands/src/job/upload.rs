//! Uploads the folder of a job's scripts.

use std::io::Cursor;
use std::path::Path;

use raftgrid_client::{Client, Upload};
use raftgrid_job_files::bundle::Bundle;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::output::{Output, Progress};

use super::existing::named;

/// Uploads a bundle. Returns the id of its artifact.
pub(crate) fn upload(client: &Client, bundle: &Bundle, output: Output) -> Result<String> {
    let upload = Upload { kind: "bundle".to_owned(), ..Upload::default() };
    let progress = Progress::bytes("uploading", output);
    let stored = client.put_artifact(&upload, &mut Cursor::new(&bundle.tar), &mut |done, all| progress.set(done, all));
    progress.finish();
    Ok(stored?.take_artifact_id())
}

/// Says which folder travels, and what of it doesn't.
pub(super) fn describe(bundle: &Bundle, folder: &Path, output: Output) {
    let without = if bundle.ignored.is_empty() { "" } else { ", without generated and ignored files" };
    let (folder, ignored) = (folder.display(), named(bundle.ignored.clone()));
    output.note(format_args!("the tasks get the folder {folder} ({} files){without}{ignored}", bundle.files));
    for path in &bundle.left_out {
        output.note(format_args!("warning: {} is left out: it is no file or folder", path.display()));
    }
}
