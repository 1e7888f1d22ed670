//! Carries out one order as a worker does: copies the files, and sends one after another.

use std::collections::BTreeMap;

use raftgrid_checkpoints::core::messages::{Upload, Uploaded, Wanted};
use raftgrid_checkpoints::core::paths;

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
}

fn chunk_name(wanted: &Wanted, node: &Node) -> String {
    format!("{} {:?} {:?}", paths::name(&wanted.path), node.tag, node.entry.kind)
}

impl Uploader {
    pub(crate) fn start(mut wanted: Vec<Wanted>, now_ms: u64) -> Self {
        wanted.reverse();
        let done = BTreeMap::new();
        Self {
            uncopied: wanted,
            copies: vec![],
            sending: None,
            done,
            progress: None,
            next_ms: now_ms,
        }
    }

    /// Returns the bytes of its copies.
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
            if self.next_ms < store.full_until_ms {
                return self.end(Upload::Failed("the replicas are full".to_owned()));
            } else if is_same || wanted.is_growing || !setting.are_disks_full {
                let bytes = node.entry.file_bytes().unwrap_or_default();
                let chunks = vec![store.put(chunk_name(&wanted, &node), node.tag, bytes)];
                self.done.insert(wanted.path, Uploaded { entry: node.entry, chunks });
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
