//! Carries out one order as a worker does: copies or opens the files, and sends one after another.

use std::collections::BTreeMap;

use raftgrid_checkpoints::core::messages::{Upload, Uploaded, Wanted};
use raftgrid_trees::paths;

use crate::disk::{Node, SimDisk};
use crate::setting::Setting;
use crate::store::Store;

const COPY_MS: u64 = 5;

pub(crate) struct Uploader {
    /// The last one first.
    uncopied: Vec<Wanted>,
    copies: Vec<(Wanted, Node)>,
    /// Its bytes arrive at `next_ms`.
    sending: Option<(Wanted, Node)>,
    done: BTreeMap<String, Uploaded>,
    /// `None` while files are copied.
    pub(crate) progress: Option<Upload>,
    pub(crate) next_ms: u64,
    /// It reads no file in its place.
    copies_all: bool,
    /// A file has changed during this upload or an earlier one.
    pub(crate) must_copy: bool,
}

fn chunk_name(wanted: &Wanted, node: &Node) -> String {
    format!("{} {:?} {:?}", paths::name(&wanted.path), node.tag, node.entry.kind)
}

impl Uploader {
    pub(crate) fn start(mut wanted: Vec<Wanted>, now_ms: u64, must_copy: bool) -> Self {
        wanted.reverse();
        let done = BTreeMap::new();
        Self {
            uncopied: wanted,
            copies: vec![],
            sending: None,
            done,
            progress: None,
            next_ms: now_ms,
            copies_all: must_copy,
            must_copy,
        }
    }

    /// Returns the bytes of its copies. An open file may be deleted, so it counts too.
    pub(crate) fn bytes(&self, setting: &Setting) -> u64 {
        let copies = self.copies.iter().filter(|(it, _)| !it.is_growing && !setting.are_disks_full);
        copies.filter_map(|(_, node)| node.entry.file_bytes()).sum()
    }

    pub(crate) fn step(&mut self, disk: &SimDisk, store: &mut Store, setting: &Setting) {
        if let Some(wanted) = self.uncopied.pop() {
            self.next_ms += COPY_MS;
            match disk.nodes.get(&wanted.path) {
                Some(node) => self.copies.insert(0, (wanted, node.clone())),
                None if wanted.is_required => self.end(Upload::Failed("a file is gone".to_owned())),
                None => {}
            }
            return;
        }
        self.progress = Some(Upload::Running);
        if let Some((wanted, node)) = self.sending.take() {
            let is_same = disk.nodes.get(&wanted.path).is_some_and(|now| now.entry == node.entry);
            let is_open = wanted.is_lasting && !self.copies_all;
            let is_overwritten = is_open && disk.overwritten.contains(&node.entry.changed_ns);
            let is_kept = !setting.are_disks_full && !is_overwritten;
            self.must_copy |= is_overwritten;
            if self.next_ms < store.full_until_ms {
                return self.end(Upload::Failed("the replicas are full".to_owned()));
            } else if is_same || wanted.is_growing || is_kept {
                let bytes = node.entry.file_bytes().unwrap_or_default();
                let pieces = store.put(chunk_name(&wanted, &node), node.tag, bytes);
                self.done.insert(wanted.path, Uploaded { entry: node.entry, pieces });
            } else if wanted.is_required {
                return self.end(Upload::Failed("a file without a copy has changed".to_owned()));
            }
        }
        self.sending = self.copies.pop();
        match &self.sending {
            Some((wanted, node)) if store.has(&chunk_name(wanted, node)) => {}
            Some((_, node)) => {
                self.next_ms +=
                    node.entry.file_bytes().unwrap_or_default() / setting.link_bytes_per_ms;
            }
            None => self.end(Upload::Done(self.done.clone())),
        }
    }

    fn end(&mut self, upload: Upload) {
        self.copies.clear();
        self.progress = Some(upload);
        self.next_ms = u64::MAX;
    }
}
