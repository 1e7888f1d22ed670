//! Chooses the files of a tree that `artifact get` fetches.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_trees::{Kind, Tree, paths};
use structopt::StructOpt;

// Flattened into a command; see `Global`.
#[derive(Clone, Debug, Default, StructOpt)]
pub struct Selection {
    /// Of a folder, get only what matches, such as '*.json'; may be repeated
    #[structopt(long, value_name = "GLOB", number_of_values = 1)]
    pub include: Vec<String>,
    /// Of a folder, leave out what matches, such as 'checkpoint-*'; may be repeated
    #[structopt(long, value_name = "GLOB", number_of_values = 1)]
    pub exclude: Vec<String>,
}

impl Selection {
    pub(super) fn is_all(&self) -> bool {
        self.include.is_empty() && self.exclude.is_empty()
    }

    /// Returns the chosen files. A link brings what it points to, unless that is excluded.
    pub(super) fn apply(&self, tree: &Tree) -> Result<Tree> {
        let excluded = patterns(&self.exclude)?;
        let mut chosen = BTreeSet::from([""]);
        let mut next = self.included(tree)?;
        while let Some(path) = next.pop() {
            if !is_match(&excluded, tree, path) && chosen.insert(path) {
                next.extend(linked_paths(tree, path));
            }
        }
        if chosen.len() == 1 && !self.is_all() {
            return Err(Failure::new("these patterns leave no file", LIST_FILES));
        }
        Ok(tree.with_only(chosen))
    }

    /// Refuses a pattern that matches nothing, because the user would miss a file without noticing.
    fn included<'a>(&self, tree: &'a Tree) -> Result<Vec<&'a str>> {
        let all = || tree.entries.keys().map(String::as_str);
        if self.include.is_empty() {
            return Ok(all().collect());
        }
        let mut included = Vec::new();
        for text in &self.include {
            let pattern = patterns(std::slice::from_ref(text))?;
            let before = included.len();
            included.extend(all().filter(|path| is_match(&pattern, tree, path)));
            if included.len() == before {
                return Err(Failure::new(format!("no file matches {text:?}"), LIST_FILES));
            }
        }
        Ok(included)
    }
}

const LIST_FILES: &str = "gridctl artifact ls --files ARTIFACT";

/// The patterns are lines of a `.gitignore`. People also type `./name` for `/name`.
fn patterns(texts: &[String]) -> Result<Gitignore> {
    let invalid = |error| Failure::usage(format!("{error}"), "a glob such as 'checkpoint-*'");
    let mut builder = GitignoreBuilder::new(".");
    for text in texts {
        let line = text.strip_prefix('.').filter(|rest| rest.starts_with('/')).unwrap_or(text);
        builder.add_line(None, line).map_err(invalid)?;
    }
    builder.build().map_err(invalid)
}

fn is_match(patterns: &Gitignore, tree: &Tree, path: &str) -> bool {
    let is_folder = tree.entries[path].entry.kind == Kind::Folder;
    !path.is_empty() && patterns.matched_path_or_any_parents(path, is_folder).is_ignore()
}

/// Returns the paths that a link shows. There are none if it leads out of the folder.
fn linked_paths<'a>(tree: &'a Tree, link: &str) -> Vec<&'a str> {
    let Kind::Link { target } = &tree.entries[link].entry.kind else { return Vec::new() };
    let from_top = match Path::new(target).strip_prefix(&tree.root) {
        Ok(inside) if Path::new(target).is_absolute() => inside.to_owned(),
        _ => Path::new(paths::parent(link).unwrap_or_default()).join(target),
    };
    let mut names = Vec::new();
    for part in from_top.components() {
        match part {
            Component::Normal(name) => names.push(name.to_string_lossy()),
            Component::ParentDir if !names.is_empty() => names.truncate(names.len() - 1),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return Vec::new(),
        }
    }
    paths::tree(&tree.entries, &names.join("/")).map(|(path, _)| path.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use raftgrid_trees::{Entry, Stored};

    use super::*;

    fn chosen(include: &[&str], exclude: &[&str]) -> Option<String> {
        let file = || Kind::File { bytes: 1 };
        let link = |target: &str| Kind::Link { target: target.to_owned() };
        let all = [
            ("", Kind::Folder),
            ("best", link("/job/out/step-1")),
            ("far", link("../model.pt")),
            ("last.pt", link("step-2/../step-2/model.pt")),
            ("model.pt", file()),
            ("step-1", Kind::Folder),
            ("step-1/model.pt", file()),
            ("step-1/state.json", file()),
            ("step-2", Kind::Folder),
            ("step-2/model.pt", file()),
        ];
        let stored = |kind| Entry { kind, mode: 0o700, modified_ns: 0, changed_ns: 0 };
        let entries = all.map(|(path, kind)| (path.to_owned(), Stored::new(stored(kind), 0, 0)));
        let tree = Tree { root: "/job/out".into(), entries: entries.into(), ..Tree::default() };
        let texts = |all: &[&str]| all.iter().map(|text| (*text).to_owned()).collect();
        let selection = Selection { include: texts(include), exclude: texts(exclude) };
        let chosen = selection.apply(&tree).ok()?;
        Some(Vec::from_iter(chosen.entries.into_keys().skip(1)).join(" "))
    }

    #[test]
    fn patterns_choose_files_with_their_folders_and_the_targets_of_links() {
        for (include, exclude, expected) in [
            (&[][..], &["step-*"][..], Some("best far last.pt model.pt")),
            (&["*.json"], &[], Some("step-1 step-1/state.json")),
            (&["./model.pt"], &[], Some("model.pt")),
            (&["model.pt"], &["step-1/"], Some("model.pt step-2 step-2/model.pt")),
            (&["step-2/", "far"], &[], Some("far step-2 step-2/model.pt")),
            (&["last.pt"], &[], Some("last.pt step-2 step-2/model.pt")),
            (&["best"], &["*.json"], Some("best step-1 step-1/model.pt")),
            (&["model.pt", "modle.pt"], &[], None),
            (&[], &["*"], None),
            (&["{a"], &[], None),
        ] {
            assert_eq!(chosen(include, exclude).as_deref(), expected, "{include:?} {exclude:?}");
        }
    }
}
