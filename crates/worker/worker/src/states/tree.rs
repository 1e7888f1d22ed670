//! Stores a state as a tree that is one file.

use raftgrid_proto::shard_states::SHARD_STATE_KIND;
use raftgrid_proto::v1::CommitTree;
use raftgrid_trees::{
    Entry, Kind, KnownPieces, NewFile, Piece, Stored, TransferError, Tree, Writer,
};

use super::file::StateFile;

/// Names the state in errors.
const PATH: &str = "the state";

/// Returns the tree of a state with these pieces. Readers get it as the file itself.
pub fn tree_of(pieces: Vec<Piece>) -> Tree {
    let bytes = pieces.iter().map(|piece| u64::from(piece.bytes)).sum();
    let entry = Entry { kind: Kind::File { bytes }, mode: 0o600, modified_ns: 0, changed_ns: 0 };
    let root = Stored { pieces, ..Stored::new(entry, 0, 0) };
    Tree { entries: [(String::new(), root)].into(), ..Tree::default() }
}

/// Returns the id of the state's artifact.
///
/// Each range is cut into chunks from its own start. So the cluster recognizes an output that
/// hasn't changed, wherever it is in the state.
pub(super) fn store(writer: &Writer<'_>, state: &StateFile) -> Result<String, TransferError> {
    let file = |bytes| NewFile { path: PATH, bytes, is_optional: false };
    let files = Vec::from_iter(state.range_lengths().map(file));
    let read = |range, offset, buffer: &mut [u8]| state.read_range(range, offset, buffer);
    // The cluster may have deleted the previous state, so only it can say which chunks it has.
    let pieces = writer.files(&files, &read, &KnownPieces::default())?;
    // The pieces have the digests of the bytes that were read, also of damaged ones.
    state.verify().map_err(|cause| TransferError::File { path: PATH.to_owned(), cause })?;
    let tree = tree_of(pieces.into_iter().flatten().flatten().collect());
    let commit = CommitTree {
        kind: SHARD_STATE_KIND.to_owned(),
        content_blake3: state.blake3.clone(),
        ..CommitTree::default()
    };
    Ok(writer.commit(&tree, commit)?.artifact_id)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use parking_lot::Mutex;
    use raftgrid_proto::v1::*;
    use raftgrid_trees::limits::SMALL_FILE_BYTES;
    use raftgrid_trees::{Body, Digest, Link, Priority, Sink, Store, Transfers, Unpaced};

    use super::*;

    /// Has each chunk already, and records the calls.
    #[derive(Default)]
    struct Cluster {
        digests: Mutex<Vec<Vec<u8>>>,
        commits: Mutex<Vec<CommitTree>>,
    }

    type Answer<T> = Result<T, TransferError>;

    impl Store for Cluster {
        fn begin_chunk(&self, request: &BeginChunkRequest) -> Answer<BeginChunkResponse> {
            self.digests.lock().push(request.blake3.clone());
            Ok(BeginChunkResponse { artifact_id: 7, is_stored: true, ..Default::default() })
        }
        fn commit_tree(&self, commit: &CommitTree) -> Answer<PutArtifactResponse> {
            self.commits.lock().push(commit.clone());
            Ok(PutArtifactResponse::new())
        }
        fn put_fragment(&self, _: &str, _: u64, _: &mut dyn Body, _: bool) -> Answer<bool> {
            unreachable!()
        }
        fn relay_chunk(&self, _: &BeginChunkRequest, _: &mut dyn Body) -> Answer<u64> {
            unreachable!()
        }
        fn locate_chunk(&self, _: u64) -> Answer<ChunkLocation> {
            unreachable!()
        }
        fn reach_quorum(&self, _: u64) -> Answer<()> {
            unreachable!()
        }
        fn get_fragment(&self, _: &str, _: &FragmentRange, _: Sink<'_>) -> Answer<()> {
            unreachable!()
        }
        fn get_raw(&self, _: u64, _: u64, _: Sink<'_>) -> Answer<()> {
            unreachable!()
        }
    }

    fn output() -> Vec<u8> {
        (0..SMALL_FILE_BYTES + 9).map(|at| (at % 251) as u8).collect()
    }

    /// Returns a state with a header and the output, and the file that has the output at byte 3.
    fn state_with(header: &[u8]) -> (StateFile, File) {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&output(), 3).unwrap();
        let digest = Digest::of(&[header, &output()].concat());
        let mut state = StateFile::with_digest(digest.as_bytes().to_vec());
        state.add_bytes(header, &std::env::temp_dir()).unwrap();
        state.add_range(file.try_clone().unwrap(), 3, output().len() as u64).unwrap();
        (state, file)
    }

    fn store_in(cluster: &Cluster, state: &StateFile) -> Answer<String> {
        let transfers = &Transfers::default();
        let link = Link { transfers, store: cluster, priority: Priority::States, pace: &Unpaced };
        store(&Writer { link, holder: Holder::new(), is_private: false }, state)
    }

    #[test]
    fn an_output_is_the_same_chunk_wherever_it_is_in_a_state() {
        for header in [&b"short"[..], b"a longer header"] {
            let cluster = Cluster::default();
            let (state, _) = state_with(header);
            store_in(&cluster, &state).unwrap();
            assert!(cluster.digests.lock().contains(&Digest::of(&output()).as_bytes().to_vec()));
            let commit = cluster.commits.lock().pop().unwrap();
            assert_eq!(
                (commit.tree_bytes, commit.content_blake3),
                (state.total_bytes(), state.blake3)
            );
        }
    }

    #[test]
    fn a_state_that_the_disk_has_changed_is_not_committed() {
        let cluster = Cluster::default();
        let (state, file) = state_with(b"header");
        file.write_all_at(b"damage", 100).unwrap();
        assert!(matches!(store_in(&cluster, &state), Err(TransferError::File { .. })));
        assert!(cluster.commits.lock().is_empty());
    }
}
