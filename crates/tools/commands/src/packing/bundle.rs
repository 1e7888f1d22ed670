//! Packs a script and its folder into a tar file. The bytes depend only on names, contents and the
//! executable bit.
//!
//! So a folder has the same digest on every machine, and is uploaded again only after a change.
//! What a symbolic link leads to is packed in its place. Left out are files that programs generate,
//! that git or a file `.raftgridignore` ignores, or that look like credentials. A line `!NAME` in
//! the latter brings the last two kinds back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ignore::gitignore::Gitignore;
use ignore::{DirEntry, Walk, WalkBuilder};
use raftgrid_job_files::{Files, LocalFiles};
use raftgrid_proto::packing_rules::{
    BUNDLE_BYTES_MAX, BUNDLE_FILES_MAX, GENERATED_FOLDERS, IGNORE_FILE,
};
use raftgrid_terminal::failure::{Failure, Result};
use sha2::{Digest, Sha256};

use super::credentials;

/// Parts of a folder that is too large, which the error names.
const LARGEST_NAMED: usize = 3;

/// A script with its folder.
#[derive(Debug)]
pub struct Bundle {
    pub tar: Vec<u8>,
    /// SHA-256 of `tar`.
    pub digest: [u8; 32],
    /// Relative to the folder, in ascending order.
    pub files: Vec<PathBuf>,
    /// Relative to the folder, which is among them as an empty path.
    pub folders: Vec<PathBuf>,
    /// Broken links, links in a circle, pipes and sockets, relative to the folder.
    pub left_out: Vec<PathBuf>,
    /// Names of the files and folders that are generated, ignored or credentials, each once.
    pub ignored: Vec<String>,
}

/// Packs `folder`. The files `needed` are in it, and travel in any case. The paths `inputs` travel
/// as artifacts of their own.
pub fn pack(folder: &Path, needed: &[PathBuf], inputs: &[PathBuf]) -> Result<Bundle> {
    if let Some(file) = needed.iter().find(|file| !file.is_file()) {
        let cause = format!(
            "{} {}",
            file.display(),
            if file.exists() { "is not a file" } else { "does not exist" }
        );
        return Err(Failure::new(
            cause,
            "the path of a file; in a job file, relative to its folder",
        ));
    }
    let mut content = FolderContent::read(folder, inputs)?;
    for file in needed {
        content.files.insert(LocalFiles.place(file, folder)?.into(), file.clone());
    }
    let tar = write_tar(&content).map_err(|error| {
        Failure::new(
            format!("failed to pack {}: {error}", folder.display()),
            "make every file in that folder readable",
        )
    })?;
    let digest = Sha256::digest(&tar).into();
    let ignored = content.ignored(folder);
    let FolderContent { files, folders, left_out } = content;
    Ok(Bundle { tar, digest, files: files.into_keys().collect(), folders, left_out, ignored })
}

#[derive(Default)]
struct FolderContent {
    /// Path inside the tar → path on disk. Sorted, because machines list a directory in different
    /// orders.
    files: BTreeMap<PathBuf, PathBuf>,
    /// Paths inside the tar.
    folders: Vec<PathBuf>,
    left_out: Vec<PathBuf>,
}

impl FolderContent {
    fn read(folder: &Path, inputs: &[PathBuf]) -> Result<Self> {
        let mut content = Self::default();
        let mut bytes = 0_u64;
        for entry in walk(folder, inputs) {
            let entry = match entry.map_err(|error| (bad_link(&error), error)) {
                Ok(entry) => entry,
                Err((Some(path), _)) => {
                    content.left_out.push(path.strip_prefix(folder).unwrap_or(&path).to_owned());
                    continue;
                }
                Err((None, error)) => {
                    let cause = format!("failed to read folder {}: {error}", folder.display());
                    return Err(Failure::new(cause, "check its permissions"));
                }
            };
            let inside = entry.path().strip_prefix(folder).unwrap_or(entry.path()).to_owned();
            let kind = entry.file_type();
            if kind.is_some_and(|kind| kind.is_file()) {
                bytes = bytes.saturating_add(entry.metadata().map_or(0, |metadata| metadata.len()));
                content.files.insert(inside, entry.into_path());
            } else if kind.is_some_and(|kind| kind.is_dir()) {
                content.folders.push(inside);
            } else {
                content.left_out.push(inside);
            }
            if bytes > BUNDLE_BYTES_MAX || content.files.len() > BUNDLE_FILES_MAX {
                // The rest may be a whole disk.
                break;
            }
        }
        let why = if bytes > BUNDLE_BYTES_MAX {
            format!("holds more than {} MiB", BUNDLE_BYTES_MAX >> 20)
        } else if content.files.len() > BUNDLE_FILES_MAX {
            format!("holds more than {BUNDLE_FILES_MAX} files")
        } else {
            return Ok(content);
        };
        Err(Failure::new(
            format!(
                "folder {} {why}, and all of it would be uploaded; the largest parts are {}",
                folder.display(),
                content.largest()
            ),
            format!(
                "name them in {}, or as inputs, which may have any size",
                folder.join(IGNORE_FILE).display()
            ),
        ))
    }

    /// Returns the names of the entries that the walk has skipped, which it doesn't report itself.
    fn ignored(&self, folder: &Path) -> Vec<String> {
        let seen: BTreeSet<&PathBuf> =
            self.files.keys().chain(&self.folders).chain(&self.left_out).collect();
        let mut names = BTreeSet::new();
        for inside in &self.folders {
            let Ok(entries) = fs::read_dir(folder.join(inside)) else { continue };
            for entry in entries.flatten() {
                let name = entry.file_name();
                if !seen.contains(&inside.join(&name)) {
                    names.insert(name.to_string_lossy().into_owned());
                }
            }
        }
        names.into_iter().collect()
    }

    /// Names the largest entries of the folder.
    fn largest(&self) -> String {
        let mut parts: BTreeMap<PathBuf, u64> = BTreeMap::new();
        for (inside, path) in &self.files {
            let part = inside
                .components()
                .next()
                .map(|first| PathBuf::from(first.as_os_str()))
                .unwrap_or_default();
            *parts.entry(part).or_default() +=
                fs::metadata(path).map_or(0, |metadata| metadata.len());
        }
        let mut parts: Vec<(PathBuf, u64)> = parts.into_iter().collect();
        parts.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let name =
            |(part, bytes): &(PathBuf, u64)| format!("{} ({} MiB)", part.display(), bytes >> 20);
        parts.iter().take(LARGEST_NAMED).map(name).collect::<Vec<_>>().join(", ")
    }
}

/// Walks the files that belong into a bundle: no inputs, generated files or credentials.
fn walk(folder: &Path, inputs: &[PathBuf]) -> Walk {
    let mut walk = WalkBuilder::new(folder);
    walk.hidden(false).ignore(false).add_custom_ignore_filename(IGNORE_FILE).follow_links(true);
    let inputs: Vec<PathBuf> =
        inputs.iter().filter_map(|input| input.canonicalize().ok()).collect();
    let (rules, _no_such_file) = Gitignore::new(folder.join(IGNORE_FILE));
    walk.filter_entry(move |entry| {
        let path = entry.path();
        let is_input =
            !inputs.is_empty() && path.canonicalize().is_ok_and(|path| inputs.contains(&path));
        let is_wanted = rules.matched(path, path.is_dir()).is_whitelist();
        entry.depth() == 0
            || !(is_generated(entry) || is_input || (!is_wanted && credentials::look_like(path)))
    });
    walk.build()
}

/// Returns the link that caused the error: it is broken, or leads to a folder above it.
fn bad_link(error: &ignore::Error) -> Option<PathBuf> {
    match error {
        ignore::Error::Loop { child, .. } => Some(child.clone()),
        ignore::Error::WithDepth { err, .. } => bad_link(err),
        ignore::Error::WithPath { path, err } => {
            bad_link(err).or_else(|| path.is_symlink().then(|| path.clone()))
        }
        _ => None,
    }
}

fn is_generated(entry: &DirEntry) -> bool {
    let is_folder = entry.file_type().is_some_and(|kind| kind.is_dir());
    if is_folder {
        GENERATED_FOLDERS.iter().any(|skipped| entry.file_name() == *skipped)
    } else {
        entry.path().extension().is_some_and(|extension| extension == "pyc")
    }
}

fn write_tar(content: &FolderContent) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.mode(tar::HeaderMode::Deterministic);
    let mut append = |inside: &Path, kind: tar::EntryType, mode: u32, data: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(data.len() as u64);
        builder.append_data(&mut header, inside, data)
    };
    let is_empty = |folder: &&PathBuf| {
        !folder.as_os_str().is_empty()
            && !content
                .files
                .keys()
                .chain(&content.folders)
                .any(|path| path != *folder && path.starts_with(folder))
    };
    let mut empty: Vec<&PathBuf> = content.folders.iter().filter(is_empty).collect();
    empty.sort();
    for folder in empty {
        append(folder, tar::EntryType::Directory, 0o755, &[])?;
    }
    for (inside, path) in &content.files {
        let file = File::open(path)?;
        let executable = file.metadata()?.permissions().mode() & 0o100 != 0;
        // Read the whole file before its size is written, because the file may grow.
        let mut data = Vec::new();
        file.take(BUNDLE_BYTES_MAX + 1).read_to_end(&mut data)?;
        append(inside, tar::EntryType::Regular, if executable { 0o755 } else { 0o644 }, &data)?;
    }
    builder.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(script: &Path) -> Result<Bundle> {
        super::pack(raftgrid_job_files::folder_of(script), &[script.to_owned()], &[])
    }

    fn folder(order: &[&str]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("a temporary directory");
        for name in order {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().expect("it has one")).expect("made");
            fs::write(&path, format!("content of {name}")).expect("written");
        }
        folder
    }

    fn names(tar: &[u8]) -> Vec<String> {
        let mut archive = tar::Archive::new(tar);
        let entries = archive.entries().expect("a tar");
        entries
            .map(|e| e.expect("an entry").path().expect("a path").display().to_string())
            .collect()
    }

    #[test]
    fn order_times_and_place_of_the_files_dont_change_the_bytes() {
        let one = folder(&["train.py", "lib/b.py", "lib/a.py"]);
        let two = folder(&["lib/a.py", "train.py", "lib/b.py"]);
        let old = File::options().write(true).open(two.path().join("train.py")).expect("open");
        old.set_modified(std::time::SystemTime::UNIX_EPOCH).expect("set");
        let one = pack(&one.path().join("train.py")).unwrap();
        let two = pack(&two.path().join("train.py")).unwrap();
        assert_eq!(one.digest, two.digest);
        assert_eq!(one.tar, two.tar);
        assert_eq!(names(&one.tar), ["lib/a.py", "lib/b.py", "train.py"]);
        assert_eq!(one.files.len(), 3);
    }

    #[test]
    fn a_changed_byte_or_mode_changes_the_digest() {
        let folder = folder(&["train.py", "run.sh"]);
        let before = pack(&folder.path().join("train.py")).unwrap().digest;
        fs::set_permissions(folder.path().join("run.sh"), fs::Permissions::from_mode(0o755))
            .expect("set");
        let executable = pack(&folder.path().join("train.py")).unwrap().digest;
        fs::write(folder.path().join("train.py"), "other").expect("written");
        let changed = pack(&folder.path().join("train.py")).unwrap().digest;
        assert!(before != executable && executable != changed);
    }

    #[test]
    fn caches_repositories_and_environments_are_not_packed() {
        let folder = folder(&[
            "train.py",
            "__pycache__/x.pyc",
            ".git/HEAD",
            ".venv/bin/python",
            "old.pyc",
            "a/.git/c",
        ]);
        assert_eq!(names(&pack(&folder.path().join("train.py")).unwrap().tar), ["a", "train.py"]);
    }

    #[test]
    fn generated_and_ignored_files_are_named() {
        let folder = folder(&["train.py", ".git/HEAD", "a/.git/HEAD", "a/old.pyc", "a/huge.bin"]);
        fs::write(folder.path().join(".raftgridignore"), "*.bin\n").expect("written");
        let bundle = pack(&folder.path().join("train.py")).unwrap();
        assert_eq!(bundle.files.len(), 2);
        assert_eq!(bundle.ignored, [".git", "huge.bin", "old.pyc"]);
    }

    #[test]
    fn credentials_inputs_and_what_git_ignores_travel_only_on_request() {
        let files = [
            ".git/HEAD",
            "train.py",
            "secrets.py",
            ".env",
            ".env.example",
            "a/.aws/config",
            "run.log",
            "data/rows",
        ];
        let folder = folder(&files);
        let write =
            |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("written");
        write(".gitignore", "*.log\ntrain.py\n.gitignore\n.raftgridignore\n");
        write("mine", "-----BEGIN OPENSSH PRIVATE KEY-----");
        write("me.json", r#"{"token": "rgu_1"}"#);
        let script = [folder.path().join("train.py")];
        let inputs = [folder.path().join("data")];
        let packed = || names(&super::pack(folder.path(), &script, &inputs).unwrap().tar).join(" ");
        assert_eq!(packed(), "a .env.example secrets.py train.py");
        write(IGNORE_FILE, "!.env\n!run.log\n");
        assert_eq!(packed(), "a .env .env.example run.log secrets.py train.py");
    }

    #[test]
    fn links_and_empty_folders_travel_and_what_cannot_is_named() {
        let shared = folder(&["helpers/words.py"]);
        let folder = folder(&["train.py"]);
        let link = |to: &Path, name: &str| {
            std::os::unix::fs::symlink(to, folder.path().join(name)).expect("linked")
        };
        link(&shared.path().join("helpers"), "helpers");
        link(Path::new("nowhere"), "broken");
        link(Path::new("."), "circle");
        fs::create_dir_all(folder.path().join("out/plots")).expect("made");
        let bundle = pack(&folder.path().join("train.py")).unwrap();
        assert_eq!(names(&bundle.tar), ["out/plots", "helpers/words.py", "train.py"]);
        assert_eq!((bundle.files.len(), bundle.ignored.len()), (2, 0));
        let mut left_out = bundle.left_out;
        left_out.sort();
        assert_eq!(left_out, [Path::new("broken"), Path::new("circle")]);
    }

    #[test]
    fn a_folder_can_name_what_stays_and_the_script_can_be_below_it() {
        let folder =
            folder(&["src/train.py", "data/rows.csv", "data/huge.bin", "models/.raftgridignore"]);
        fs::write(folder.path().join(".raftgridignore"), "*.bin\n").expect("written");
        fs::write(folder.path().join("models/.raftgridignore"), "*\n").expect("written");
        let script = [folder.path().join("src/train.py")];
        let bundle = super::pack(folder.path(), &script, &[]).unwrap();
        assert_eq!(
            names(&bundle.tar),
            ["models", ".raftgridignore", "data/rows.csv", "src/train.py"]
        );
        let line = super::pack(&folder.path().join("data"), &script, &[]).unwrap_err();
        assert!(line.to_string().contains("is not in"), "{line}");
    }

    #[test]
    fn a_folder_that_is_too_large_is_refused_before_it_is_read() {
        let folder = folder(&["train.py"]);
        let sparse = File::create(folder.path().join("data.bin")).expect("made");
        sparse.set_len(BUNDLE_BYTES_MAX + 1).expect("sparse");
        let line = pack(&folder.path().join("train.py")).unwrap_err().to_string();
        assert!(
            line.contains("the largest parts are data.bin (64 MiB)")
                && line.contains(".raftgridignore"),
            "{line}"
        );
    }

    #[test]
    fn a_missing_script_is_named() {
        let line = pack(Path::new("/nowhere/train.py")).unwrap_err().to_string();
        assert!(line.starts_with("/nowhere/train.py does not exist; try: "), "{line}");
        assert!(pack(Path::new("/")).is_err());
    }

    #[test]
    fn long_paths_are_kept() {
        let long = format!("{}/train_data.py", "deep/".repeat(40).trim_end_matches('/'));
        let folder = folder(&["train.py", &long]);
        assert!(names(&pack(&folder.path().join("train.py")).unwrap().tar).contains(&long));
    }
}
