//! Finds the steps of a pipeline that a new folder leaves as they were.
//!
//! All steps get the whole folder. A step uses the files that its command names, and those that
//! these import or name. A changed file that no step seems to use counts for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use raftgrid_client::Client;
use raftgrid_proto::v1::{Task, TaskStatus};
use raftgrid_terminal::failure::{Failure, Result};

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// With these, a script can run any module.
const DYNAMIC_IMPORTS: [&str; 4] = ["import_module", "__import__", "runpy", "hydra"];
/// With these, a script can read any file of data.
const LISTINGS: [&str; 7] = ["glob", "rglob", "iglob", "listdir", "scandir", "iterdir", "walk"];
/// Files that may name others.
const TEXTS: [&str; 7] = ["py", "sh", "yaml", "yml", "json", "cfg", "ini"];

/// Returns the names of the completed steps that use no changed file. `tar` is the new folder.
pub(super) fn unchanged(
    client: &Client,
    job: &str,
    steps: &[Task],
    tar: &[u8],
) -> Result<Vec<String>> {
    let new = unpack(tar)?;
    let commands = Vec::from_iter(steps.iter().map(command));
    let mut names = Vec::new();
    let bundles = BTreeSet::from_iter(steps.iter().map(|it| it.get_spec().get_bundle_artifact()));
    for bundle in bundles.into_iter().filter(|it| !it.is_empty()) {
        let mut old_tar = Vec::new();
        client.get_artifact(bundle, &mut old_tar, &mut |_, _| ())?;
        let old = unpack(&old_tar)?;
        check_same_job_file(job, &old, &new)?;
        for (step, is_affected) in steps.iter().zip(affected(&old, &new, &commands)) {
            let is_done = step.status == TaskStatus::COMPLETED;
            if is_done && step.get_spec().bundle_artifact == bundle && !is_affected {
                names.extend(step.task_id.rsplit('/').next().map(str::to_owned));
            }
        }
    }
    Ok(names)
}

fn command(step: &Task) -> String {
    format!("{} {}", String::from_utf8_lossy(&step.task_data), step.get_spec().requirements_file)
}

fn unpack(tar: &[u8]) -> Result<Files> {
    let read = || -> io::Result<Files> {
        let mut files = Files::new();
        for entry in tar::Archive::new(tar).entries()? {
            let mut entry = entry?;
            if entry.header().entry_type().is_file() {
                entry.read_to_end(files.entry(entry.path()?.into_owned()).or_default())?;
            }
        }
        Ok(files)
    };
    read().map_err(|error| {
        Failure::new(format!("failed to read the job's folder: {error}"), "gridctl job submit FILE")
    })
}

/// A resume doesn't read the job file, so an edit of its steps would have no effect.
fn check_same_job_file(job: &str, old: &Files, new: &Files) -> Result<()> {
    for (path, before) in old {
        let [before, after] = [Some(before), new.get(path)].map(|bytes| job_file(path, bytes?));
        let is_own = |it: &toml::Table| it.get("name").is_none_or(|it| it.as_str() == Some(job));
        if before.as_ref().is_some_and(is_own) && after.is_some() && before != after {
            let path = path.display();
            let cause = format!("{path} has changed, but a resume takes only new code");
            return Err(Failure::new(cause, format!("gridctl job submit {path}, with a new name")));
        }
    }
    Ok(())
}

fn job_file(path: &Path, bytes: &[u8]) -> Option<toml::Table> {
    let text = str::from_utf8(bytes).ok().filter(|_| has_extension(path, &["toml"]))?;
    text.parse().ok().filter(|table: &toml::Table| table.contains_key("dag"))
}

/// Returns for each command whether it may use a file that differs.
fn affected(old: &Files, new: &Files, commands: &[String]) -> Vec<bool> {
    let all = BTreeSet::from_iter(old.keys().chain(new.keys()).map(PathBuf::as_path));
    let is_inert = |path: &Path| {
        has_extension(path, &["md"]) || new.get(path).is_some_and(|it| job_file(path, it).is_some())
    };
    let used = Vec::from_iter(commands.iter().map(|command| used_files(command, &all, new)));
    let mut changed = all.clone();
    changed.retain(|path| old.get(*path) != new.get(*path));
    let is_for_all = |path: &&Path| !is_inert(path) && used.iter().all(|it| !it.contains(path));
    let affects_all = changed.iter().any(is_for_all);
    // A program such as `make` finds its files by itself.
    let has_change = changed.iter().any(|path| !is_inert(path));
    let reaches_change =
        |own: &BTreeSet<_>| if own.is_empty() { has_change } else { !own.is_disjoint(&changed) };
    used.iter().map(|own| affects_all || reaches_change(own)).collect()
}

fn used_files<'a>(command: &str, all: &BTreeSet<&'a Path>, files: &Files) -> BTreeSet<&'a Path> {
    let mut used = BTreeSet::new();
    let mut texts = vec![command.to_owned()];
    while let Some(text) = texts.pop() {
        let mentions = Mentions::of(&text);
        for path in all.iter().filter(|path| mentions.have(path)) {
            if used.insert(*path) && has_extension(path, &TEXTS) {
                texts.extend(files.get(*path).map(|it| String::from_utf8_lossy(it).into_owned()));
            }
        }
    }
    used
}

/// The words of a text that may name files.
struct Mentions<'a> {
    /// Such as `train.py`.
    names: BTreeSet<&'a str>,
    /// The parts of the names in import statements.
    modules: BTreeSet<&'a str>,
    imports_any: bool,
    lists_files: bool,
}

impl<'a> Mentions<'a> {
    fn of(text: &'a str) -> Self {
        let words = |line: &'a str, others: &'static str| {
            line.split(move |it: char| !it.is_alphanumeric() && !others.contains(it))
        };
        let imports = text.lines().filter(|line| words(line, "_").any(|word| word == "import"));
        let names = Vec::from_iter(words(text, "_-.").filter(|word| !word.is_empty()));
        // `python -m package.module` is like an import.
        let started = names.windows(2).filter(|pair| pair[0] == "-m").map(|pair| pair[1]);
        Self {
            modules: imports.chain(started).flat_map(|line| words(line, "_")).collect(),
            names: names.iter().copied().collect(),
            imports_any: DYNAMIC_IMPORTS.iter().any(|it| text.contains(it)),
            lists_files: words(text, "_").any(|word| LISTINGS.contains(&word))
                || text.contains("*."),
        }
    }

    /// A package or a folder of data counts as a whole.
    fn have(&self, path: &Path) -> bool {
        let stem = path.with_extension("");
        let mut parts = stem.iter().filter_map(|it| it.to_str());
        let is_named =
            path.file_name().and_then(|it| it.to_str()).is_some_and(|it| self.names.contains(it));
        match has_extension(path, &["py"]) {
            true => is_named || self.imports_any || parts.any(|it| self.modules.contains(it)),
            false => is_named || self.lists_files || parts.any(|it| self.names.contains(it)),
        }
    }
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|own| extensions.iter().any(|it| own == *it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_affected_through_a_shell_a_listing_or_a_program_that_names_no_file() {
        let old = Files::from_iter(
            [
                ("prepare.py", "import features"),
                ("merge.py", "for path in Path().iterdir(): pass"),
                ("train.py", "import features\nopen('labels.csv')"),
                ("features.py", ""),
                ("labels.csv", ""),
            ]
            .map(|(path, text)| (path.into(), text.into())),
        );
        let commands = ["sh -c 'python -m prepare'", "merge.py", "train.py", "make"];
        for (path, expected) in
            [("features.py", [true, false, true, true]), ("labels.csv", [false, true, true, true])]
        {
            let mut new = old.clone();
            new.insert(path.into(), "# corrected".into());
            assert_eq!(affected(&old, &new, &commands.map(str::to_owned)), expected, "{path}");
        }
    }

    #[test]
    fn a_change_affects_the_steps_that_reach_its_file_or_else_all() {
        let old = Files::from_iter(
            [
                ("prepare.py", "import util\nopen('train.bin', 'w')"),
                ("train.py", "from nets.small import Net\nload('rates.yaml')"),
                ("tools/report.py", ""),
                ("util.py", ""),
                ("nets/small.py", "from .layers import *"),
                ("nets/layers.py", ""),
                ("rates.yaml", ""),
                ("labels.csv", ""),
                ("README.md", ""),
            ]
            .map(|(path, text)| (path.into(), text.into())),
        );
        let commands = [
            r#"{"script":"prepare.py"}"#,
            r#"{"script":"train.py"}"#,
            r#"{"argv":["python","-m","tools.report","--of","train"]}"#,
        ];
        for (path, expected) in [
            ("prepare.py", [true, false, false]),
            ("util.py", [true, false, false]),
            ("train.py", [false, true, false]),
            ("nets/layers.py", [false, true, false]),
            ("rates.yaml", [false, true, false]),
            ("tools/report.py", [false, false, true]),
            ("labels.csv", [true; 3]),
            ("new.py", [true; 3]),
            ("README.md", [false; 3]),
        ] {
            let mut new = old.clone();
            new.entry(path.into()).or_default().extend(b"\n# corrected");
            assert_eq!(affected(&old, &new, &commands.map(str::to_owned)), expected, "{path}");
        }
    }
}
