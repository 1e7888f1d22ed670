//! A disk in memory. Its files have a size and a tag, but no bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use raftgrid_checkpoints::core::disk::{Disk, Event};
use raftgrid_checkpoints::core::listing::{Content, Entries, Signs};
use raftgrid_trees::{Entry, Kind, paths};

const NS_PER_MS: i64 = 1_000_000;

/// Stands for a file's content. It names the writer, and says whether the file is complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag {
    /// 0 for a person.
    pub(crate) attempt: u32,
    pub(crate) step: u64,
    pub(crate) rank: u32,
    pub(crate) is_whole: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) entry: Entry,
    pub(crate) tag: Tag,
}

#[derive(Default)]
pub(crate) struct SimDisk {
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) open: BTreeSet<String>,
    /// The ctimes of the files that were written again in their places.
    pub(crate) overwritten: BTreeSet<i64>,
    /// How far its clock is ahead.
    pub(crate) skew_ms: i64,
    now_ns: i64,
    events: Vec<Event>,
    /// How many of the events each member has got.
    cursors: BTreeMap<u32, usize>,
    /// Counts the changes of its content.
    changes: u64,
    /// That count when each member last asked.
    known_changes: BTreeMap<u32, u64>,
    /// The files that workers have deleted since the model has looked.
    pub(crate) deleted: Vec<(String, Tag)>,
}

impl SimDisk {
    pub(crate) fn with_skew(skew_ms: i64) -> Self {
        Self { skew_ms, ..Self::default() }
    }

    /// Its clock ticks with each change, too.
    pub(crate) fn set_time(&mut self, now_ms: u64) {
        self.now_ns = self.now_ns.max((now_ms as i64 + self.skew_ms) * NS_PER_MS);
    }

    fn new_entry(&mut self, kind: Kind) -> Entry {
        self.now_ns += 1;
        self.changes += 1;
        Entry { kind, mode: 0o644, modified_ns: self.now_ns, changed_ns: self.now_ns }
    }

    pub(crate) fn make_folder(&mut self, folder: &str) {
        for path in paths::upwards(folder) {
            let node = Node { entry: self.new_entry(Kind::Folder), tag: Tag::default() };
            self.nodes.entry(path.to_owned()).or_insert(node);
        }
    }

    /// Opens a file, and writes its first bytes.
    pub(crate) fn begin(&mut self, path: &str, bytes: u64, tag: Tag) {
        self.make_folder(paths::parent(path).unwrap_or_default());
        let node = Node { entry: self.new_entry(Kind::File { bytes }), tag };
        let old = self.nodes.insert(path.to_owned(), node);
        self.overwritten.extend(old.map(|old| old.entry.changed_ns));
        self.open.insert(path.to_owned());
        self.events.push(Event::Written(path.to_owned()));
    }

    /// Writes the rest, and closes the file. It may get another mtime.
    pub(crate) fn end(&mut self, path: &str, bytes: u64, tag: Tag, modified_ns: Option<i64>) {
        let mut entry = self.new_entry(Kind::File { bytes });
        entry.modified_ns = modified_ns.unwrap_or(entry.modified_ns);
        self.nodes.entry(path.to_owned()).and_modify(|node| *node = Node { entry, tag });
        self.open.remove(path);
    }

    pub(crate) fn write(&mut self, path: &str, bytes: u64, tag: Tag, modified_ns: Option<i64>) {
        self.begin(path, 0, tag);
        self.end(path, bytes, tag, modified_ns);
    }

    pub(crate) fn read(&mut self, path: &str) -> Option<&Node> {
        self.events.push(Event::Read(path.to_owned()));
        self.nodes.get(path)
    }

    pub(crate) fn remove_tree(&mut self, top: &str) {
        self.changes += 1;
        for (path, node) in paths::take_tree(&mut self.nodes, top).into_iter().rev() {
            self.events.push(Event::Removed { path, is_folder: node.entry.kind == Kind::Folder });
        }
    }

    pub(crate) fn rename_folder(&mut self, from: &str, to: &str) {
        self.changes += 1;
        for (path, node) in paths::take_tree(&mut self.nodes, from) {
            let rest = paths::inside(&path, from);
            self.nodes.insert(rest.map_or_else(|| to.to_owned(), |it| paths::join(to, it)), node);
        }
        self.events.push(Event::Moved {
            from: from.to_owned(),
            to: to.to_owned(),
            is_folder: true,
        });
    }

    pub(crate) fn files(&self, top: &str) -> impl Iterator<Item = (&String, &Node)> + use<'_> {
        paths::tree(&self.nodes, top).filter(|(_, node)| node.entry.kind != Kind::Folder)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.nodes.values().filter_map(|node| node.entry.file_bytes()).sum()
    }

    pub(crate) fn entries(&self) -> Entries {
        self.nodes.iter().map(|(path, node)| (path.clone(), node.entry.clone())).collect()
    }

    /// Ends all processes, and their watches.
    pub(crate) fn forget_processes(&mut self) {
        self.open.clear();
        self.events.clear();
        self.cursors.clear();
        self.known_changes.clear();
    }
}

/// A disk as one member sees it.
pub(crate) struct View<'a> {
    pub(crate) disk: &'a mut SimDisk,
    pub(crate) member: u32,
    pub(crate) is_blind: bool,
}

impl Disk for View<'_> {
    fn scan(&self) -> io::Result<Entries> {
        Ok(self.disk.entries())
    }

    /// Only the files of `torch.save` show whether they are whole.
    fn inspect(&self, path: &str) -> Signs {
        let content = match self.disk.nodes.get(path).filter(|_| path.ends_with(".pt")) {
            Some(node) if node.tag.is_whole => Content::Whole,
            Some(_) => Content::Torn,
            None => Content::Unknown,
        };
        Signs { content, ..Signs::default() }
    }

    fn look_alike(&self, path: &str, other: &str) -> bool {
        let tag = |path: &str| self.disk.nodes.get(path).map(|node| node.tag);
        tag(path) == tag(other)
    }

    fn events(&mut self) -> Vec<Event> {
        let done = self.disk.cursors.insert(self.member, self.disk.events.len());
        match self.is_blind {
            true => vec![Event::Gap],
            false => self.disk.events[done.unwrap_or_default()..].to_vec(),
        }
    }

    fn may_have_changed(&mut self) -> bool {
        self.disk.known_changes.insert(self.member, self.disk.changes) != Some(self.disk.changes)
    }

    fn remove(&mut self, path: &str, entry: &Entry) -> bool {
        let Some(node) = self.disk.nodes.get(path) else { return false };
        let is_folder = node.entry.kind == Kind::Folder;
        if paths::below(&self.disk.nodes, path).next().is_some()
            || (!is_folder && node.entry != *entry)
        {
            return false;
        }
        self.disk.deleted.extend((!is_folder).then(|| (path.to_owned(), node.tag)));
        self.disk.remove_tree(path);
        true
    }
}
