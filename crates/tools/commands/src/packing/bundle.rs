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

use raftgrid_job_files::{Files, LocalFiles};
use raftgrid_proto::packing_rules::{
    BUNDLE_BYTES_MAX, BUNDLE_FILES_MAX, GENERATED_FOLDERS, IGNORE_FILE,
};
use raftgrid_terminal::failure::{Failure, Result};
use sha2::{Digest, Sha256};

use super::credentials;
use super::ignore_rules::{IgnoreRules, Verdict};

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
    let FolderContent { files, folders, left_out, ignored, .. } = content;
    let ignored = ignored.iter().filter(|inside| !files.contains_key(*inside));
    let names = ignored.filter_map(|inside| Some(inside.file_name()?.display().to_string()));
    let ignored = Vec::from_iter(BTreeSet::from_iter(names));
    let folders = Vec::from_iter(folders);
    Ok(Bundle { tar, digest, files: files.into_keys().collect(), folders, left_out, ignored })
}

#[derive(Default)]
struct FolderContent {
    /// Path inside the tar → path on disk. Sorted, because machines list a directory in different
    /// orders.
    files: BTreeMap<PathBuf, PathBuf>,
    /// Paths inside the tar.
    folders: BTreeSet<PathBuf>,
    left_out: Vec<PathBuf>,
    /// The generated and ignored entries and the credentials of `folders`.
    ignored: Vec<PathBuf>,
    bytes: u64,
}

impl FolderContent {
    fn read(folder: &Path, inputs: &[PathBuf]) -> Result<Self> {
        let root = folder.canonicalize().map_err(|error| unreadable(folder, error))?;
        let inputs = inputs.iter().filter_map(|input| input.canonicalize().ok()).collect();
        let mut walk = Walk { root: &root, inputs, above: Vec::new(), content: Self::default() };
        walk.content.folders.insert(PathBuf::new());
        walk.visit(&root, &IgnoreRules::of(&root)?)?;
        let Some(excess) = walk.content.excess() else { return Ok(walk.content) };
        Err(Failure::new(
            format!(
                "folder {} holds more than {excess}, and all of it would be uploaded; the largest \
                 parts are {}",
                folder.display(),
                walk.content.largest()
            ),
            format!(
                "name them in {}, or as inputs, which may have any size",
                folder.join(IGNORE_FILE).display()
            ),
        ))
    }

    /// Returns the limit that it exceeds.
    fn excess(&self) -> Option<String> {
        if self.bytes > BUNDLE_BYTES_MAX {
            Some(format!("{} MiB", BUNDLE_BYTES_MAX >> 20))
        } else if self.files.len() > BUNDLE_FILES_MAX {
            Some(format!("{BUNDLE_FILES_MAX} files"))
        } else {
            (self.folders.len() > BUNDLE_FILES_MAX).then(|| format!("{BUNDLE_FILES_MAX} folders"))
        }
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

/// Finds the files that belong into a bundle.
struct Walk<'a> {
    root: &'a Path,
    /// Their real paths.
    inputs: Vec<PathBuf>,
    /// The real paths of the folders on the way, to which no link may return.
    above: Vec<PathBuf>,
    content: FolderContent,
}

impl Walk<'_> {
    fn visit(&mut self, folder: &Path, rules: &IgnoreRules) -> Result<()> {
        let failed = |error| unreadable(folder, error);
        self.above.push(folder.canonicalize().map_err(failed)?);
        for entry in fs::read_dir(folder).map_err(failed)? {
            if self.content.excess().is_some() {
                // The rest may be a whole disk.
                break;
            }
            self.add(&entry.map_err(failed)?.path(), rules)?;
        }
        self.above.pop();
        Ok(())
    }

    fn add(&mut self, path: &Path, rules: &IgnoreRules) -> Result<()> {
        let inside = path.strip_prefix(self.root).unwrap_or(path);
        let is_folder = path.is_dir();
        let verdict = rules.judge(path, is_folder);
        let travels = verdict == Verdict::Travels;
        let is_open = travels || (is_folder && rules.reach_into(path, verdict));
        let is_circle = || path.canonicalize().is_ok_and(|real| self.above.contains(&real));
        if !is_open || self.stays(path, is_folder, rules) {
            self.content.ignored.push(inside.to_owned());
        } else if is_folder && !is_circle() {
            self.add_folder(path, verdict, rules)?;
        } else if let Some(file) = fs::metadata(path).ok().filter(fs::Metadata::is_file) {
            self.content.bytes = self.content.bytes.saturating_add(file.len());
            self.content.files.insert(inside.to_owned(), path.to_owned());
        } else {
            self.content.left_out.push(inside.to_owned());
        }
        Ok(())
    }

    /// An ignored folder only travels if something in it does.
    fn add_folder(&mut self, path: &Path, verdict: Verdict, rules: &IgnoreRules) -> Result<()> {
        let inside = path.strip_prefix(self.root).unwrap_or(path).to_owned();
        let count = |content: &FolderContent| content.files.len() + content.folders.len();
        let count_before = count(&self.content);
        let ignored_before = self.content.ignored.len();
        self.visit(path, &rules.enter(path, verdict)?)?;
        if verdict == Verdict::Travels || count(&self.content) > count_before {
            self.content.folders.insert(inside);
        } else {
            self.content.ignored.truncate(ignored_before);
            self.content.ignored.push(inside);
        }
        Ok(())
    }

    /// Whether it is generated, an input, or a credential.
    fn stays(&self, path: &Path, is_folder: bool, rules: &IgnoreRules) -> bool {
        let is_generated = if is_folder {
            GENERATED_FOLDERS.iter().any(|name| path.ends_with(name))
        } else {
            path.extension().is_some_and(|extension| extension == "pyc")
        };
        let is_input = !self.inputs.is_empty()
            && path.canonicalize().is_ok_and(|real| self.inputs.contains(&real));
        let is_wanted = rules.ask_for(self.root, path, is_folder);
        is_generated || is_input || (!is_wanted && credentials::look_like(path))
    }
}

fn unreadable(folder: &Path, error: io::Error) -> Failure {
    let cause = format!("failed to read folder {}: {error}", folder.display());
    Failure::new(cause, "check its permissions")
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
    let parents: BTreeSet<&Path> = content
        .files
        .keys()
        .chain(&content.folders)
        .flat_map(|it| it.ancestors().skip(1))
        .collect();
    let is_empty = |it: &&PathBuf| !it.as_os_str().is_empty() && !parents.contains(it.as_path());
    for folder in content.folders.iter().filter(is_empty) {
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

    fn packed(folder: &Path) -> String {
        names(&pack(&folder.join("train.py")).expect("it is small").tar).join(" ")
    }

    #[test]
    fn a_file_that_git_tracks_travels_although_a_pattern_matches_it() {
        let folder = folder(&["train.py", "pkg/data/loader.py", "pkg/data/rows", "a.log", "b.log"]);
        let write = |name, text| fs::write(folder.path().join(name), text).expect("written");
        write(".gitignore", "data/\n*.log\n.*ignore");
        for words in ["init --quiet", "add --force pkg/data/loader.py a.log"] {
            let mut git = std::process::Command::new("git");
            let Ok(status) = git.args(words.split(' ')).current_dir(&folder).status() else {
                return eprintln!("skipped: it needs the program git");
            };
            assert!(status.success());
        }
        assert_eq!(packed(folder.path()), "a.log pkg/data/loader.py train.py");
        write(IGNORE_FILE, "pkg/\na.log");
        assert_eq!(packed(folder.path()), "train.py");
    }

    #[test]
    fn an_exception_with_a_path_reaches_into_an_ignored_folder() {
        let files = ["assets/vocab.txt", "assets/a.md", "data/a/small.csv", "data/a/b", "out/a"];
        let folder = folder(&[&files[..], &["train.py", ".git/HEAD"]].concat());
        let write = |name, text| fs::write(folder.path().join(name), text).expect("written");
        write(".gitignore", "assets/\nout/\n.*ignore");
        write(IGNORE_FILE, "!assets/vocab.txt\n!*.md\ndata/\n!data/**/*.csv\n!out/none");
        assert_eq!(packed(folder.path()), "assets/vocab.txt data/a/small.csv train.py");
    }

    #[test]
    fn rules_count_with_any_line_end_and_encoding_or_are_refused() {
        let folder = folder(&["train.py", "a", "b"]);
        let write = |rules| fs::write(folder.path().join(IGNORE_FILE), rules).expect("written");
        for rules in [&b"a\rb\r"[..], b"\xef\xbb\xbfa\r\nb", b"\xff\xfea\0\r\0\n\0b\0"] {
            write(rules);
            assert_eq!(packed(folder.path()), ".raftgridignore train.py");
        }
        write(b"# f\xfcr\na");
        let line = pack(&folder.path().join("train.py")).unwrap_err().to_string();
        assert!(line.contains(".raftgridignore: it is not text in UTF-8"), "{line}");
    }

    #[test]
    fn folders_have_a_limit_too() {
        let folder = folder(&["train.py"]);
        for number in 0..BUNDLE_FILES_MAX {
            fs::create_dir(folder.path().join(number.to_string())).expect("made");
        }
        let line = pack(&folder.path().join("train.py")).unwrap_err().to_string();
        assert!(line.contains("more than 10000 folders"), "{line}");
    }
}
