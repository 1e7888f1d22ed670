//! JobService.ReadFile: reads job files for clients in other languages.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_job_files::{SentFiles, inputs};
use raftgrid_proto::limits::SENT_JOB_FILE_BYTES_MAX;
use raftgrid_proto::v1::{ReadJobFileRequest, ReadJobFileResponse};

use crate::context::Context;
use crate::failure::{Answer, invalid};
use crate::shared::Core;

pub(super) async fn read_file(
    core: Arc<Core>,
    _: Context,
    request: ReadJobFileRequest,
) -> Answer<ReadJobFileResponse> {
    if !Path::new(&request.folder).is_absolute() {
        return Err(invalid("folder", "must begin with /"));
    }
    let settings_bytes: usize = request.settings.iter().map(String::len).sum();
    if request.text.len() + settings_bytes > SENT_JOB_FILE_BYTES_MAX {
        return Err(invalid("text", "must have at most 1 MiB, together with the settings"));
    }
    core.data_pool.run(move || read(request)).await
}

fn read(request: ReadJobFileRequest) -> ReadJobFileResponse {
    let texts = request.files.into_iter().map(|file| (PathBuf::from(file.key), file.value));
    let files = SentFiles::new(texts.collect());
    let folder = Path::new(&request.folder);
    let job = raftgrid_job_files::parse_with(&files, &request.text, folder, &request.settings)
        .and_then(|job| job.check_packages(&files).map(|()| job));
    let text = |path: PathBuf| path.display().to_string();
    let mut response = ReadJobFileResponse::new();
    match job {
        Ok(job) => {
            response.needed = job.needed_files().into_iter().map(text).collect();
            response.inputs = inputs::local_paths(&job.spec).into_iter().map(text).collect();
            response.folder = job.folder.map(text).unwrap_or_default();
            response.has_schedule = job.schedule.is_some();
            response.set_spec(job.spec);
        }
        Err(mistake) => response.mistake = mistake.to_string(),
    }
    response.missing = files.into_missing().into_iter().map(text).collect();
    response
}
