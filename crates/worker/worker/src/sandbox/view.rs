//! Which files a confined task can read and write.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    None,
    Read,
    Write,
}

/// Rules by real path. Each applies to all below it, up to the next rule. A path without a rule is
/// as writable as it is for the worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View(BTreeMap<PathBuf, Access>);

impl View {
    pub(super) fn set(&mut self, real_path: PathBuf, access: Access) {
        self.0.insert(real_path, access);
    }

    /// Adds a rule for what `path` leads to, if that exists.
    pub(super) fn add(&mut self, path: impl AsRef<Path>, access: Access) {
        if let Ok(real_path) = path.as_ref().canonicalize() {
            self.set(real_path, access);
        }
    }

    /// A folder comes before what is in it.
    pub(super) fn rules(&self) -> impl Iterator<Item = (&Path, Access)> {
        self.0.iter().map(|(path, access)| (path.as_path(), *access))
    }

    pub(crate) fn access(&self, real_path: &Path) -> Access {
        let nearest = real_path.ancestors().find_map(|path| self.0.get(path));
        nearest.copied().unwrap_or(Access::Write)
    }

    /// Returns the rules for what is in a folder, at any depth.
    pub(super) fn below(&self, folder: &Path) -> impl Iterator<Item = Access> {
        let rules = self.0.range(folder.to_owned()..);
        let inside = rules.take_while(move |(path, _)| path.starts_with(folder));
        inside.filter(move |(path, _)| *path != folder).map(|(_, access)| *access)
    }

    /// Returns whether the task may write a folder with all that is in it.
    pub(crate) fn is_all_writable(&self, real_path: &Path) -> bool {
        self.access(real_path) == Access::Write
            && self.below(real_path).all(|it| it == Access::Write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_rule_above_a_path_counts() {
        let mut view = View::default();
        view.set("/a".into(), Access::None);
        view.set("/a/b".into(), Access::Write);
        view.set("/a/b/c".into(), Access::Read);
        let access = |path: &str| view.access(Path::new(path));
        assert_eq!([access("/ab"), access("/a/b/d")], [Access::Write; 2]);
        assert_eq!([access("/a"), access("/a/bc")], [Access::None; 2]);
        assert_eq!(access("/a/b/c/d"), Access::Read);
        let writable = ["/", "/a/b", "/a/b/d", "/ab"].map(|it| view.is_all_writable(Path::new(it)));
        assert_eq!(writable, [false, false, true, true]);
    }
}
