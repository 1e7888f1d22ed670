//! Decides which files git or a `.raftgridignore` ignores. The Python client does the same.
//!
//! A `.raftgridignore` comes before git, and git never ignores a file that it tracks. A line with
//! `!` and a path, such as `!data/vocab.txt`, also reaches into an ignored folder.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use raftgrid_config::text_file;
use raftgrid_proto::packing_rules::IGNORE_FILE;
use raftgrid_terminal::failure::{Failure, Result};

/// Bytes of a file with rules.
const RULES_BYTES_MAX: usize = 1 << 20;

/// What the rules say about a file or folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    Travels,
    IgnoredByGit,
    IgnoredByUs,
}

/// One `.raftgridignore`.
struct OwnRules {
    all: Gitignore,
    /// The lines with `!` and a path.
    exceptions: Gitignore,
    /// For each of these: its path up to the first wildcard, and whether it has one.
    starts: Vec<(PathBuf, bool)>,
}

impl OwnRules {
    fn read(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(IGNORE_FILE);
        if !path.is_file() {
            return Ok(None);
        }
        let invalid = |error: &dyn std::fmt::Display| {
            let cause = format!("failed to read {}: {error}", path.display());
            Failure::new(cause, "one pattern in each line, as in a .gitignore")
        };
        let text = text_file::read(&path, RULES_BYTES_MAX).map_err(|error| invalid(&error))?;
        let mut all = GitignoreBuilder::new(folder);
        let mut exceptions = GitignoreBuilder::new(folder);
        let mut starts = Vec::new();
        for line in text.split(['\r', '\n']) {
            all.add_line(None, line).map_err(|error| invalid(&error))?;
            let pattern = line.strip_prefix('!').map(|it| it.trim_end().trim_end_matches('/'));
            if let Some(pattern) = pattern.filter(|pattern| pattern.contains('/')) {
                exceptions.add_line(None, line).map_err(|error| invalid(&error))?;
                let is_plain = |part: &&str| !part.contains(['*', '?', '[', '{', '\\']);
                let mut start = folder.to_owned();
                start.extend(pattern.split('/').take_while(is_plain));
                starts.push((start, !is_plain(&pattern)));
            }
        }
        let build = |rules: GitignoreBuilder| rules.build().map_err(|error| invalid(&error));
        Ok(Some(Self { all: build(all)?, exceptions: build(exceptions)?, starts }))
    }

    fn may_name_something_in(&self, folder: &Path) -> bool {
        self.starts.iter().any(|(start, has_wildcard)| {
            start.starts_with(folder) || (*has_wildcard && folder.starts_with(start))
        })
    }
}

/// All rules for the entries of one folder. The file that is nearest to the folder is last.
#[derive(Clone, Default)]
pub(super) struct IgnoreRules {
    ours: Vec<Rc<OwnRules>>,
    /// Empty outside of a repository.
    of_git: Vec<Rc<Gitignore>>,
    tracked: Rc<BTreeSet<PathBuf>>,
    /// That of the folder itself.
    verdict: Verdict,
}

impl IgnoreRules {
    /// Returns the rules for an absolute path, with those of the folders above it.
    pub(super) fn of(folder: &Path) -> Result<Self> {
        let mut rules = Self::default();
        for path in Vec::from_iter(folder.ancestors()).into_iter().rev() {
            rules.add_files_of(path)?;
        }
        if !rules.of_git.is_empty() {
            rules.tracked = tracked_files(folder).into();
        }
        Ok(rules)
    }

    /// Returns the rules for an entry that is a folder.
    pub(super) fn enter(&self, folder: &Path, verdict: Verdict) -> Result<Self> {
        let mut rules = Self { verdict, ..self.clone() };
        rules.add_files_of(folder)?;
        if folder.join(".git").exists() {
            rules.tracked = tracked_files(folder).into();
        }
        Ok(rules)
    }

    fn add_files_of(&mut self, folder: &Path) -> Result<()> {
        self.ours.extend(OwnRules::read(folder)?.map(Rc::new));
        if folder.join(".git").exists() {
            let of_user = GitignoreBuilder::new(folder).build_global().0;
            let excluded = rules_of_git(folder, &repository_of(folder).join("info/exclude"));
            self.of_git = vec![of_user.into(), excluded.into()];
        }
        if !self.of_git.is_empty() {
            self.of_git.push(rules_of_git(folder, &folder.join(".gitignore")).into());
        }
        Ok(())
    }

    pub(super) fn judge(&self, path: &Path, is_folder: bool) -> Verdict {
        let is_ignored_by = |file: &Gitignore| {
            Some(file.matched(path, is_folder)).filter(|it| !it.is_none()).map(|it| it.is_ignore())
        };
        let by_us = self.ours.iter().rev().find_map(|file| is_ignored_by(&file.all));
        let by_git = || self.of_git.iter().rev().find_map(|file| is_ignored_by(file));
        let is_exception = |file: &Rc<OwnRules>| is_ignored_by(&file.exceptions).is_some();
        let verdict = match (by_us, self.verdict) {
            (Some(true), _) => Verdict::IgnoredByUs,
            (Some(false), _) if self.ours.iter().any(is_exception) => Verdict::Travels,
            (None, Verdict::Travels) if by_git() == Some(true) => Verdict::IgnoredByGit,
            (_, of_folder) => of_folder,
        };
        let is_tracked = verdict == Verdict::IgnoredByGit && self.tracked.contains(path);
        if is_tracked { Verdict::Travels } else { verdict }
    }

    /// Whether something in this folder may travel. An ignored folder may be a whole data set, so
    /// it is only listed then.
    pub(super) fn reach_into(&self, folder: &Path, verdict: Verdict) -> bool {
        let mut later = self.tracked.range::<Path, _>((Bound::Excluded(folder), Bound::Unbounded));
        let has_tracked = later.next().is_some_and(|path| path.starts_with(folder));
        verdict == Verdict::Travels
            || (verdict == Verdict::IgnoredByGit && has_tracked)
            || self.ours.iter().any(|file| file.may_name_something_in(folder))
    }

    /// Whether the `.raftgridignore` of `root` has a line with `!` for the path.
    pub(super) fn ask_for(&self, root: &Path, path: &Path, is_folder: bool) -> bool {
        let file = self.ours.iter().find(|file| file.all.path() == root);
        file.is_some_and(|file| file.all.matched(path, is_folder).is_whitelist())
    }
}

/// Like git, it skips a missing file and invalid lines.
fn rules_of_git(root: &Path, file: &Path) -> Gitignore {
    let mut rules = GitignoreBuilder::new(root);
    rules.add(file);
    rules.build().unwrap_or_else(|_| Gitignore::empty())
}

/// In a work tree or a submodule, `.git` is a file that names the real folder.
fn repository_of(folder: &Path) -> PathBuf {
    let text = |path: PathBuf| text_file::read(&path, RULES_BYTES_MAX).unwrap_or_default();
    let named = text(folder.join(".git"));
    let repository = folder.join(named.strip_prefix("gitdir:").map_or(".git", str::trim));
    repository.join(text(repository.join("commondir")).trim())
}

/// Without the program git, only the patterns count.
fn tracked_files(folder: &Path) -> BTreeSet<PathBuf> {
    // A repository's settings could name a program as the monitor.
    let words = ["-c", "core.fsmonitor=", "ls-files", "-z"];
    let output = Command::new("git").args(words).current_dir(folder).output();
    let listed = output.map(|output| output.stdout).unwrap_or_default();
    let names = listed.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    names.map(|name| folder.join(OsStr::from_bytes(name))).collect()
}
