//! Uploads a file or a folder of this machine as an artifact.

use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::path::Path;

use raftgrid_base::hex;
use raftgrid_client::{Client, Upload};
use raftgrid_os::digest::Hasher;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::outputs::FOLDER_KIND;
use raftgrid_proto::v1::PutArtifactResponse;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, Progress};

use crate::packing::credentials;

/// Sets the kind of `upload`.
pub(crate) fn put(
    client: &Client,
    path: &Path,
    upload: Upload,
    output: Output,
) -> Result<PutArtifactResponse> {
    let (kind, source) = open(path, output)?;
    send(client, source, &Upload { kind: kind.to_owned(), ..upload }, output)
}

/// Returns the id of the artifact `input/GROUP/HASH`. So the cluster gets equal content only once.
pub(crate) fn put_by_content(client: &Client, path: &Path, output: Output) -> Result<String> {
    let (kind, mut source) = open(path, output)?;
    let mut hash = Hasher::sha256();
    hash.update(kind.as_ref());
    let read = source.rewind().and_then(|()| io::copy(&mut source, &mut hash));
    read.map_err(|error| Failure::new(format!("failed to read {}: {error}", path.display()), ""))?;
    // Names are common to all groups.
    let name = format!(
        "input/{}/{}",
        group_of(&client.whoami()?.principal),
        hex::encode(&hash.digest()[..16])
    );
    let upload = Upload { name, kind: kind.to_owned(), ..Upload::default() };
    Ok(send(client, source, &upload, output)?.take_artifact_id())
}

/// Returns the kind of the artifact, and its bytes. A folder becomes a temporary tar file.
fn open(path: &Path, output: Output) -> Result<(&'static str, File)> {
    let hint = "the path of a file or folder";
    let failed = |error| Failure::new(format!("failed to read {}: {error}", path.display()), hint);
    let found = fs::metadata(path).map_err(failed)?;
    Ok(if found.is_dir() {
        let failed = |error: io::Error| {
            let hint =
                if error.kind() == io::ErrorKind::StorageFull { "TMPDIR=LARGER_DISK" } else { "" };
            Failure::new(format!("failed to pack {}: {error}", path.display()), hint)
        };
        (FOLDER_KIND, pack(path, output).map_err(failed)?)
    } else if found.is_file() {
        ("file", File::open(path).map_err(failed)?)
    } else {
        return Err(Failure::new(format!("{} is not a file", path.display()), hint));
    })
}

fn send(
    client: &Client,
    mut source: File,
    upload: &Upload,
    output: Output,
) -> Result<PutArtifactResponse> {
    let progress = Progress::bytes("uploading", output);
    let stored = client.put_artifact(upload, &mut source, &mut |done, all| progress.set(done, all));
    progress.finish();
    Ok(stored?)
}

/// The bytes depend only on names, contents and the executable bit. Links are followed, and
/// credentials are left out.
fn pack(folder: &Path, output: Output) -> io::Result<File> {
    let folder = folder.canonicalize()?;
    let mut builder = tar::Builder::new(BufWriter::new(tempfile::tempfile()?));
    builder.mode(tar::HeaderMode::Deterministic);
    builder.sparse(false);
    let mut open = vec![Path::new(folder.file_name().unwrap_or("root".as_ref())).to_owned()];
    while let Some(inside) = open.pop() {
        let path = folder.join(inside.iter().skip(1).collect::<std::path::PathBuf>());
        let named =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        if path != folder && credentials::look_like(&path) {
            let hint = "to send it, name the file itself";
            output.note(format_args!(
                "warning: {} is left out: it looks like a credential; {hint}",
                path.display()
            ));
            continue;
        }
        builder.append_path_with_name(&path, &inside).map_err(named)?;
        if path.is_dir() {
            let names = fs::read_dir(&path)
                .map_err(named)?
                .map(|entry| Ok(inside.join(entry?.file_name())));
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort_by(|one, other| other.cmp(one));
            open.extend(names);
        }
    }
    let mut file = builder.into_inner()?;
    file.flush()?;
    file.into_inner().map_err(io::IntoInnerError::into_error)
}
