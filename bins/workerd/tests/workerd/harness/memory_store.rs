//! The trees of the scripted control plane.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raftgrid_proto::v1::*;
use raftgrid_trees::{
    Body, Entry, Kind, KnownPieces, Link, NewFile, Priority, Reader, Sink, Store, Stored,
    TransferError, Transfers, Tree, Unpaced, Writer,
};

#[derive(Default)]
pub(crate) struct Content {
    /// The id of a chunk is its position, from 1 on.
    chunks: Vec<Vec<u8>>,
    /// By name.
    pub(crate) trees: BTreeMap<String, ArtifactInfo>,
    /// The bytes of the chunks that were read, in order.
    pub(crate) served: Vec<Vec<u8>>,
    /// The cluster seems to be away for a chunk with these bytes.
    pub(crate) withheld: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct MemoryStore(pub(crate) Mutex<Content>);

impl MemoryStore {
    fn link<'a>(&'a self, transfers: &'a Transfers) -> Link<'a> {
        Link { transfers, store: self, priority: Priority::Restore, pace: &Unpaced }
    }

    /// Stores a folder in which each file has its own chunk. A text that begins with `->` is the
    /// target of a link.
    pub(crate) fn push(&self, name: &str, files: &[(&str, &str)]) {
        let transfers = Transfers::default();
        let link = self.link(&transfers);
        let writer = Writer { link, holder: Holder::default(), is_private: false };
        let mut tree = Tree::default();
        for (path, text) in files.iter().copied() {
            let bytes = text.len() as u64;
            let target = text.strip_prefix("->").map(str::to_owned);
            let kind = target.map_or(Kind::File { bytes }, |target| Kind::Link { target });
            let mut stored = Stored::new(Entry { kind, ..Entry::plain_folder() }, 0, 0);
            let source = |_: usize, _: u64, buffer: &mut [u8]| {
                buffer.copy_from_slice(text.as_bytes());
                Ok(())
            };
            if stored.entry.file_bytes().is_some() {
                let file = NewFile { path, bytes, is_optional: false };
                let pieces = writer.files(&[file], &source, &KnownPieces::default());
                stored.pieces = pieces.expect("in memory").remove(0).expect("it is readable");
            }
            tree.entries.insert(path.to_owned(), stored);
        }
        tree.add_missing_folders();
        let commit = CommitTree { kind: "folder".into(), name: name.into(), ..Default::default() };
        writer.commit(&tree, commit).expect("in memory");
    }

    pub(crate) fn paths(&self, name: &str) -> Vec<String> {
        let info = self.0.lock().trees[name].clone();
        let transfers = Transfers::default();
        let open = Reader { link: self.link(&transfers) }.open(&info, "/nowhere".as_ref());
        open.expect("it is a tree").tree.entries.into_keys().collect()
    }

    /// Returns how often a file with this text was read.
    pub(crate) fn reads(&self, text: &str) -> usize {
        self.0.lock().served.iter().filter(|chunk| *chunk == text.as_bytes()).count()
    }
}

fn no_fragments<T>() -> Result<T, TransferError> {
    Err(TransferError::Unavailable("this store has no fragments".to_owned()))
}

impl Store for MemoryStore {
    fn begin_chunk(&self, _: &BeginChunkRequest) -> Result<BeginChunkResponse, TransferError> {
        Ok(BeginChunkResponse { fragments: 1, ..BeginChunkResponse::default() })
    }

    fn put_fragment(
        &self,
        _: &str,
        _: u64,
        _: &mut dyn Body,
        _: bool,
    ) -> Result<bool, TransferError> {
        no_fragments()
    }

    fn relay_chunk(
        &self,
        _: &BeginChunkRequest,
        body: &mut dyn Body,
    ) -> Result<u64, TransferError> {
        let mut bytes = Vec::new();
        body.read_to_end(&mut bytes).map_err(|_| TransferError::Cancelled)?;
        let chunks = &mut self.0.lock().chunks;
        chunks.push(bytes);
        Ok(chunks.len() as u64)
    }

    fn commit_tree(&self, commit: &CommitTree) -> Result<PutArtifactResponse, TransferError> {
        let artifact_id = commit.root.to_string();
        let info = ArtifactInfo {
            artifact_id: artifact_id.clone(),
            name: commit.name.clone(),
            kind: commit.kind.clone(),
            is_tree: true,
            ..ArtifactInfo::default()
        };
        self.0.lock().trees.insert(commit.name.clone(), info);
        Ok(PutArtifactResponse { artifact_id, ..PutArtifactResponse::default() })
    }

    fn reach_quorum(&self, artifact: u64) -> Result<(), TransferError> {
        self.locate_chunk(artifact).map(drop)
    }

    fn locate_chunk(&self, chunk: u64) -> Result<ChunkLocation, TransferError> {
        let content = self.0.lock();
        if content.withheld.as_ref() == content.chunks.get(chunk as usize - 1) {
            return Err(TransferError::Unavailable("there is no leader".to_owned()));
        }
        Ok(ChunkLocation::default())
    }

    fn get_fragment(&self, _: &str, _: &FragmentRange, _: Sink<'_>) -> Result<(), TransferError> {
        no_fragments()
    }

    fn get_raw(&self, artifact: u64, offset: u64, sink: Sink<'_>) -> Result<(), TransferError> {
        let bytes = self.0.lock().chunks[artifact as usize - 1].clone();
        let answer = sink(&bytes[offset as usize..]).map(drop);
        self.0.lock().served.push(bytes);
        answer
    }
}
