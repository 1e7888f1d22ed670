//! A model of a file system that keeps only synced data for certain.
//!
//! Each file has a visible content, a durable content and the changes in between. Each directory
//! has the same for its names. An fsync makes the changes durable that ended before it began.
//! `after_power_cut` returns one of the possible states after a power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::power::trace::{At, Call, Event};
use crate::random::Rng;

/// Writes to a sector are atomic.
const SECTOR: u64 = 512;
/// A large file in the root directory whose content doesn't matter. It is ignored.
pub const BALLAST: &str = "ballast";

/// A change of a file that isn't durable yet.
#[derive(Clone, Debug)]
enum Change {
    Bytes { at: u64, data: Vec<u8> },
    Length(u64),
    AtLeast(u64),
}

/// A change of a directory that isn't durable yet.
#[derive(Clone, Debug)]
enum NameChange {
    Put(String, usize),
    Drop(String),
    Move(String, String),
}

#[derive(Clone, Debug)]
enum Node {
    File {
        visible: Vec<u8>,
        durable: Vec<u8>,
        pending: Vec<(usize, Change)>,
    },
    Dir {
        visible: BTreeMap<String, usize>,
        durable: BTreeMap<String, usize>,
        pending: Vec<(usize, NameChange)>,
    },
}

impl Node {
    fn empty_file() -> Self {
        Self::File { visible: Vec::new(), durable: Vec::new(), pending: Vec::new() }
    }

    fn empty_dir() -> Self {
        Self::Dir { visible: BTreeMap::new(), durable: BTreeMap::new(), pending: Vec::new() }
    }
}

#[derive(Clone, Copy, Debug)]
struct Descriptor {
    node: usize,
    at: u64,
    append: bool,
}

/// The content of a directory: the relative path of each file with its content, or with `None` for
/// a directory.
pub type Image = BTreeMap<String, Option<Vec<u8>>>;

/// Which of the unsynced changes survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// None of them.
    Nothing,
    /// The first changes of each file and directory, up to a random one. The last write may be torn
    /// between two sectors.
    Prefix,
    /// Like `Prefix`, but the last write may be torn anywhere. docs/internals/storage-format.md
    /// doesn't require the store to recover from this.
    Torn,
    /// Random changes of each file, and the first changes of each directory. The last write may be
    /// torn between two sectors.
    Any,
    /// All of them, as after a crash of the process.
    Everything,
}

/// The directory tree below a root path.
#[derive(Clone, Debug)]
pub struct Files {
    root: String,
    nodes: Vec<Node>,
    descriptors: BTreeMap<i64, Descriptor>,
}

fn change(content: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Bytes { at, data } => {
            let start = *at as usize;
            let end = *at as usize + data.len();
            if content.len() < end {
                content.resize(end, 0);
            }
            content[start..end].copy_from_slice(data);
        }
        Change::Length(length) => content.resize(*length as usize, 0),
        Change::AtLeast(length) => content.resize(content.len().max(*length as usize), 0),
    }
}

fn name(names: &mut BTreeMap<String, usize>, change_name: &NameChange) {
    match change_name {
        NameChange::Put(name, node) => {
            names.insert(name.clone(), *node);
        }
        NameChange::Drop(name) => {
            names.remove(name);
        }
        NameChange::Move(from, to) => {
            if let Some(node) = names.remove(from) {
                names.insert(to.clone(), node);
            }
        }
    }
}

impl Files {
    /// Creates an empty, durable directory with this absolute path.
    pub fn new(root: &Path) -> Self {
        let dir = Node::empty_dir();
        Self { root: root.display().to_string(), nodes: vec![dir], descriptors: BTreeMap::new() }
    }

    /// Closes all file descriptors, because the process has ended.
    pub fn process_ended(&mut self) {
        self.descriptors.clear();
    }

    /// Returns whether the descriptor belongs to a directory. Returns `None` if it belongs to
    /// nothing in this tree.
    pub fn is_directory(&self, fd: i64) -> Option<bool> {
        let descriptor = self.descriptors.get(&fd)?;
        Some(matches!(self.nodes[descriptor.node], Node::Dir { .. }))
    }

    /// Applies a recorded call. Returns false if the call doesn't concern this tree.
    pub fn apply(&mut self, event: &Event) -> Result<bool> {
        let line = event.ended;
        match &event.call {
            Call::Open { at, path, create, truncate, append, fd } => {
                self.descriptors.remove(fd);
                let Some(node) = self.open(*at, path, *create, line)? else { return Ok(false) };
                if *truncate {
                    self.change(node, line, Change::Length(0))?;
                }
                self.descriptors.insert(*fd, Descriptor { node, at: 0, append: *append });
                Ok(true)
            }
            Call::Close { fd } => Ok(self.descriptors.remove(fd).is_some()),
            Call::Dup { fd, new } => Ok(self.duplicate(*fd, *new)),
            Call::Seek { fd, to } => {
                let Some(descriptor) = self.descriptors.get_mut(fd) else { return Ok(false) };
                descriptor.at = *to;
                Ok(true)
            }
            Call::Write { fd, data } => self.write(*fd, data, line),
            Call::WriteAt { fd, at, data } => {
                self.change_by_descriptor(*fd, line, Change::Bytes { at: *at, data: data.clone() })
            }
            Call::Truncate { fd, length } => {
                self.change_by_descriptor(*fd, line, Change::Length(*length))
            }
            Call::Extend { fd, length } => {
                self.change_by_descriptor(*fd, line, Change::AtLeast(*length))
            }
            Call::Sync { fd } => {
                let Some(descriptor) = self.descriptors.get(fd).copied() else { return Ok(false) };
                self.sync(descriptor.node, event.began);
                Ok(true)
            }
            Call::Rename { at, from, to_at, to } => {
                let Some(from) = self.resolve(*at, from)? else { return Ok(false) };
                let Some(to) = self.resolve(*to_at, to)? else { return Ok(false) };
                self.rename(from, to, line)?;
                Ok(true)
            }
            Call::Link { at, from, to_at, to } => {
                let Some(from) = self.resolve(*at, from)? else { return Ok(false) };
                let Some(to) = self.resolve(*to_at, to)? else { return Ok(false) };
                self.link(&from, to, line)?;
                Ok(true)
            }
            Call::Remove { at, path } => {
                let Some((dir, leaf)) = self.resolve(*at, path)? else { return Ok(false) };
                self.change_name(dir, line, NameChange::Drop(leaf))?;
                Ok(true)
            }
            Call::MakeDir { at, path } => {
                let Some((dir, leaf)) = self.resolve(*at, path)? else { return Ok(false) };
                self.add(dir, leaf, Node::empty_dir(), line)?;
                Ok(true)
            }
        }
    }

    /// Returns the node of a path, or `None` if the path is outside of the tree.
    fn open(&mut self, at: At, path: &str, create: bool, line: usize) -> Result<Option<usize>> {
        let Some((dir, leaf)) = self.resolve(at, path)? else { return Ok(None) };
        let known = if leaf.is_empty() { Some(dir) } else { self.names(dir)?.get(&leaf).copied() };
        match known {
            Some(node) => Ok(Some(node)),
            None if create => self.add(dir, leaf, Node::empty_file(), line).map(Some),
            None => bail!("{path} was opened but does not exist"),
        }
    }

    fn duplicate(&mut self, fd: i64, new: i64) -> bool {
        let copy = self.descriptors.get(&fd).copied();
        match copy {
            Some(copy) => self.descriptors.insert(new, copy),
            None => self.descriptors.remove(&new),
        };
        copy.is_some()
    }

    fn write(&mut self, fd: i64, data: &[u8], line: usize) -> Result<bool> {
        let Some(descriptor) = self.descriptors.get(&fd).copied() else { return Ok(false) };
        let at = if descriptor.append { self.length(descriptor.node) } else { descriptor.at };
        self.change(descriptor.node, line, Change::Bytes { at, data: data.to_vec() })?;
        self.descriptors.insert(fd, Descriptor { at: at + data.len() as u64, ..descriptor });
        Ok(true)
    }

    fn change_by_descriptor(&mut self, fd: i64, line: usize, what: Change) -> Result<bool> {
        let Some(descriptor) = self.descriptors.get(&fd).copied() else { return Ok(false) };
        self.change(descriptor.node, line, what)?;
        Ok(true)
    }

    fn change(&mut self, node: usize, line: usize, what: Change) -> Result<()> {
        let Node::File { visible, pending, .. } = &mut self.nodes[node] else {
            bail!("the trace writes to a directory")
        };
        change(visible, &what);
        pending.push((line, what));
        Ok(())
    }

    fn change_name(&mut self, dir: usize, line: usize, what: NameChange) -> Result<()> {
        let Node::Dir { visible, pending, .. } = &mut self.nodes[dir] else {
            bail!("the trace uses a file as a directory")
        };
        name(visible, &what);
        pending.push((line, what));
        Ok(())
    }

    fn rename(&mut self, from: (usize, String), to: (usize, String), line: usize) -> Result<()> {
        if from.0 == to.0 {
            return self.change_name(from.0, line, NameChange::Move(from.1, to.1));
        }
        self.link(&from, to, line)?;
        self.change_name(from.0, line, NameChange::Drop(from.1))
    }

    fn link(&mut self, from: &(usize, String), to: (usize, String), line: usize) -> Result<()> {
        let node = self.names(from.0)?.get(&from.1).copied();
        let node = node.context("a new name for a file that does not exist")?;
        self.change_name(to.0, line, NameChange::Put(to.1, node))
    }

    fn add(&mut self, dir: usize, leaf: String, node: Node, line: usize) -> Result<usize> {
        self.nodes.push(node);
        let number = self.nodes.len() - 1;
        self.change_name(dir, line, NameChange::Put(leaf, number))?;
        Ok(number)
    }

    /// Makes all changes durable that ended before the sync began.
    fn sync(&mut self, node: usize, began: usize) {
        match &mut self.nodes[node] {
            Node::File { durable, pending, .. } => {
                let covered = pending.iter().take_while(|(line, _)| *line < began).count();
                pending.drain(..covered).for_each(|(_, what)| change(durable, &what));
            }
            Node::Dir { durable, pending, .. } => {
                let covered = pending.iter().take_while(|(line, _)| *line < began).count();
                pending.drain(..covered).for_each(|(_, what)| name(durable, &what));
            }
        }
    }

    fn names(&self, dir: usize) -> Result<&BTreeMap<String, usize>> {
        match &self.nodes[dir] {
            Node::Dir { visible, .. } => Ok(visible),
            Node::File { .. } => bail!("a file is used as a directory"),
        }
    }

    fn length(&self, node: usize) -> u64 {
        match &self.nodes[node] {
            Node::File { visible, .. } => visible.len() as u64,
            Node::Dir { .. } => 0,
        }
    }

    /// Resolves a path to its parent directory and its last name. Returns `None` if the path is
    /// outside of the tree. The root itself is `(root, "")`.
    fn resolve(&self, at: At, path: &str) -> Result<Option<(usize, String)>> {
        let (mut dir, rest) = match (at, path.strip_prefix(&self.root)) {
            (_, Some(rest)) if rest.is_empty() || rest.starts_with('/') => (0, rest),
            (Some(fd), _) if !path.starts_with('/') => match self.descriptors.get(&fd) {
                Some(descriptor) => (descriptor.node, path),
                None => return Ok(None),
            },
            (None, _) if !path.starts_with('/') && !path.is_empty() => return Ok(None),
            _ => return Ok(None),
        };
        let mut names: Vec<&str> =
            rest.split('/').filter(|name| !name.is_empty() && *name != ".").collect();
        if names == [BALLAST] && dir == 0 {
            return Ok(None);
        }
        let leaf = names.pop().unwrap_or_default().to_owned();
        for name in names {
            // The trace contains only successful calls, so the directory must exist.
            dir = *self
                .names(dir)?
                .get(name)
                .with_context(|| format!("{path}: {name} does not exist"))?;
        }
        Ok(Some((dir, leaf)))
    }

    /// Returns the tree as the process saw it.
    pub fn visible(&self) -> Image {
        self.build_image(Survival::Everything, &mut Rng::new(0, 0))
    }

    /// Returns one of the states that a power cut at this point may leave.
    pub fn after_power_cut(&self, survival: Survival, rng: &mut Rng) -> Image {
        self.build_image(survival, rng)
    }

    fn build_image(&self, survival: Survival, rng: &mut Rng) -> Image {
        let mut image = Image::new();
        let mut contents: BTreeMap<usize, Vec<u8>> = BTreeMap::new();
        let mut left: Vec<(String, usize)> = vec![(String::new(), 0)];
        // After an incomplete rename, two names may lead to the same directory. Its content is
        // added only once, because the store never depends on such a directory.
        let mut visited: BTreeSet<usize> = BTreeSet::new();
        while let Some((path, node)) = left.pop() {
            match &self.nodes[node] {
                Node::Dir { durable, pending, .. } => {
                    if !path.is_empty() {
                        image.insert(path.clone(), None);
                    }
                    if !visited.insert(node) {
                        continue;
                    }
                    let mut names = durable.clone();
                    let kept = match survival {
                        Survival::Nothing => 0,
                        Survival::Everything => pending.len(),
                        Survival::Prefix | Survival::Torn | Survival::Any => {
                            rng.below(pending.len() as u64 + 1) as usize
                        }
                    };
                    pending[..kept].iter().for_each(|(_, what)| name(&mut names, what));
                    let below = |leaf: &str| {
                        if path.is_empty() { leaf.to_owned() } else { format!("{path}/{leaf}") }
                    };
                    left.extend(names.iter().map(|(leaf, node)| (below(leaf), *node)));
                }
                // Hard links to a file have the same content.
                Node::File { .. } => {
                    let content = contents
                        .entry(node)
                        .or_insert_with(|| self.content(node, survival, rng))
                        .clone();
                    image.insert(path, Some(content));
                }
            }
        }
        image
    }

    fn content(&self, node: usize, survival: Survival, rng: &mut Rng) -> Vec<u8> {
        let Node::File { durable, pending, .. } = &self.nodes[node] else { return Vec::new() };
        let mut content = durable.clone();
        let kept: Vec<bool> = match survival {
            Survival::Nothing => vec![false; pending.len()],
            Survival::Everything => vec![true; pending.len()],
            Survival::Prefix | Survival::Torn => {
                let kept = rng.below(pending.len() as u64 + 1) as usize;
                (0..pending.len()).map(|at| at < kept).collect()
            }
            Survival::Any => pending.iter().map(|_| rng.one_in(2)).collect(),
        };
        let last = kept.iter().rposition(|kept| *kept);
        for (at, (_, what)) in pending.iter().enumerate().filter(|(at, _)| kept[*at]) {
            match what {
                Change::Bytes { at: start, data }
                    if Some(at) == last && survival != Survival::Everything =>
                {
                    let torn = Change::Bytes {
                        at: *start,
                        data: data[..torn_at(*start, data.len(), survival, rng)].to_vec(),
                    };
                    change(&mut content, &torn);
                }
                what => change(&mut content, what),
            }
        }
        content
    }
}

/// Returns how many bytes of a write survive: all of them, or those up to a sector boundary. With
/// `Survival::Torn`, any number.
fn torn_at(start: u64, length: usize, survival: Survival, rng: &mut Rng) -> usize {
    let count = rng.below(length as u64 + 1);
    if survival == Survival::Torn || count == length as u64 {
        return count as usize;
    }
    let end = (start + count) / SECTOR * SECTOR;
    end.saturating_sub(start) as usize
}

#[cfg(test)]
mod tests;
