use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use raftgrid_os::parallel::try_map;
use raftgrid_proto::v1::{ArtifactInfo, CommitTree, GetPiecesRequest, GetPiecesResponse, Holder};

use super::cluster::Cluster;
use crate::core::queue::{Direction, Queue};
use crate::files::LocalFiles;
use crate::limits::{CHUNK_BYTES, SLOW_CHUNK_MS, WINDOW_FIRST};
use crate::*;

pub(super) type Content = BTreeMap<String, Vec<u8>>;

pub(super) fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let block = Vec::from_iter(
        (0..1_001_u64)
            .flat_map(|it| *Digest::of(&[seed, it].map(u64::to_le_bytes).concat()).as_bytes()),
    );
    let mut all = block.repeat(bytes.div_ceil(block.len()));
    all.truncate(bytes);
    all
}

/// Sizes around the ends of stripes and chunks.
fn mixed() -> Content {
    let sizes = [0, 1, 70_000, 128 << 10, (1 << 20) + 3, CHUNK_BYTES + 131_073];
    (0..).zip(sizes).map(|(seed, bytes)| (format!("d/{seed}"), noise(seed, bytes))).collect()
}

pub(super) fn link<'a>(cluster: &'a Cluster, transfers: &'a Transfers) -> Link<'a> {
    Link { transfers, store: cluster, priority: Priority::Outputs, pace: &Unpaced }
}

pub(super) fn store(cluster: &Cluster, content: &Content, base: &Tree) -> (Tree, ArtifactInfo) {
    let transfers = Transfers::default();
    let writer =
        Writer { link: link(cluster, &transfers), holder: Holder::new(), is_private: false };
    let all = Vec::from_iter(content);
    let source = |file: usize, offset: u64, buffer: &mut [u8]| {
        buffer.copy_from_slice(&all[file].1[offset as usize..][..buffer.len()]);
        Ok(())
    };
    let files = Vec::from_iter(all.iter().map(|(path, bytes)| NewFile {
        path,
        bytes: bytes.len() as u64,
        is_optional: false,
    }));
    let mut tree = Tree::default();
    let stored = writer.files(&files, &source, &KnownPieces::of(base)).unwrap();
    for (file, pieces) in files.iter().zip(stored) {
        let entry = Entry { kind: Kind::File { bytes: file.bytes }, ..Entry::plain_folder() };
        let stored = Stored { pieces: pieces.unwrap(), ..Stored::new(entry, 0, 0) };
        tree.entries.insert(file.path.to_owned(), stored);
    }
    tree.add_missing_folders();
    let artifact_id = writer.commit(&tree, CommitTree::new()).unwrap().artifact_id;
    (tree, ArtifactInfo { artifact_id, is_tree: true, ..ArtifactInfo::default() })
}

/// Returns the bytes that it has written.
pub(super) fn fetch(
    cluster: &Cluster,
    info: &ArtifactInfo,
    folder: &Path,
    team: Option<Team<'_>>,
) -> Result<u64, TransferError> {
    let transfers = Transfers::default();
    let reader = Reader { link: link(cluster, &transfers) };
    let open = reader.open(info, folder)?;
    let mut missing = Vec::new();
    for (path, stored) in &open.tree.entries {
        match stored.entry.kind {
            Kind::Folder => fs::create_dir_all(paths::locate(folder, path)).unwrap(),
            Kind::File { .. } => missing.push(path.as_str()),
            Kind::Link { .. } => {}
        }
    }
    let files = Arc::new(LocalFiles(folder.to_owned()));
    reader.fetch(&open, &Fetch { wanted: &open.tree, missing: &missing, files, team })
}

pub(super) fn has(folder: &Path, content: &Content) -> bool {
    content.iter().all(|(path, bytes)| fs::read(paths::locate(folder, path)).unwrap() == *bytes)
}

fn comes_back(cluster: &Cluster, info: &ArtifactInfo, content: &Content) -> bool {
    let folder = tempfile::tempdir().unwrap();
    fetch(cluster, info, folder.path(), None).unwrap();
    has(folder.path(), content)
}

#[test]
fn each_replica_gets_half_of_the_bytes_and_any_two_give_them_back() {
    let cluster = Cluster::default();
    let content = mixed();
    let (tree, info) = store(&cluster, &content, &Tree::default());
    let half = tree.total_bytes() / 2;
    assert!(cluster.0.lock().received.values().all(|it| (half..half + 2_000).contains(it)));
    assert_eq!(cluster.0.lock().relayed_bytes, 0);
    for lost in ["0", "1", "2"] {
        cluster.0.lock().unreachable = [lost.to_owned()].into();
        cluster.0.lock().sent_bytes = 0;
        assert!(comes_back(&cluster, &info, &content));
        assert!(cluster.0.lock().sent_bytes >= tree.total_bytes(), "no replica has decoded it");
    }
}

#[test]
fn a_broken_stream_continues_at_its_byte() {
    let cluster = Cluster::default();
    cluster.0.lock().breaks.insert("1".to_owned(), 1 << 20);
    let content = Content::from([("a".to_owned(), noise(1, 4 << 20))]);
    let (_, info) = store(&cluster, &content, &Tree::default());
    let received = cluster.0.lock().received.clone();
    assert_eq!(received["1"], received["0"]);
    assert!(comes_back(&cluster, &info, &content));
}

#[test]
fn chunks_are_relayed_if_their_replicas_are_out_of_reach() {
    let cluster = Cluster::default();
    cluster.0.lock().unreachable = ["1", "2"].map(str::to_owned).into();
    let content = mixed();
    let (tree, info) = store(&cluster, &content, &Tree::default());
    assert!(cluster.0.lock().relayed_bytes >= tree.total_bytes());
    assert!(comes_back(&cluster, &info, &content));
}

#[test]
fn a_change_costs_its_file_and_a_few_pages() {
    let cluster = Cluster::default();
    let mut content =
        Content::from_iter((0..5_000).map(|it| (format!("{it}"), vec![it as u8; it])));
    let (base, _) = store(&cluster, &content, &Tree::default());
    let first_bytes = cluster.received_bytes();
    content.insert("2500".to_owned(), noise(1, 3_000));
    let (_, info) = store(&cluster, &content, &base);
    assert!(cluster.received_bytes() - first_bytes < 100_000, "of {first_bytes}");
    assert!(comes_back(&cluster, &info, &content));
}

#[test]
fn a_damaged_fragment_is_replaced_and_a_damaged_chunk_is_named() {
    let cluster = Cluster::default();
    let content = Content::from([("a".to_owned(), noise(1, 2 << 20))]);
    let (_, info) = store(&cluster, &content, &Tree::default());
    cluster.0.lock().chunks[0].fragments[0][7] ^= 1;
    assert!(comes_back(&cluster, &info, &content));
    cluster.0.lock().chunks[0].whole[7] ^= 1;
    let folder = tempfile::tempdir().unwrap();
    let error = fetch(&cluster, &info, folder.path(), None).unwrap_err();
    assert!(matches!(&error, TransferError::Damaged(why) if why.contains("chunk 1")), "{error}");
    assert!(fs::read(folder.path().join("a")).unwrap().is_empty());
}

#[test]
fn nothing_counts_as_damaged_while_there_is_no_quorum() {
    let cluster = Cluster::default();
    let (tree, info) = store(&cluster, &mixed(), &Tree::default());
    cluster.0.lock().lacks_quorum = true;
    cluster.0.lock().unreachable.extend(["0".to_owned(), "1".to_owned()]);
    let transfers = Transfers::default();
    let pace = |_: u64| Ok(());
    let link =
        Link { transfers: &transfers, store: &cluster, priority: Priority::Restore, pace: &pace };
    let piece = *tree.pieces().next().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let of_root = fetch(&cluster, &info, folder.path(), None).unwrap_err();
    let of_chunk = crate::download::download(link, &[piece], &mut Vec::new()).unwrap_err();
    for error in [of_root, of_chunk] {
        assert!(matches!(error, TransferError::Unavailable(_)), "{error}");
    }
}

#[test]
fn a_second_fetch_writes_only_the_wrong_pieces() {
    let cluster = Cluster::default();
    let mut content = mixed();
    let (_, info) = store(&cluster, &content, &Tree::default());
    let folder = tempfile::tempdir().unwrap();
    fetch(&cluster, &info, folder.path(), None).unwrap();
    let large = content.get_mut("d/5").unwrap();
    large[CHUNK_BYTES] ^= 1;
    fs::write(folder.path().join("d/5"), [large.as_slice(), b"more"].concat()).unwrap();
    assert_eq!(fetch(&cluster, &info, folder.path(), None).unwrap(), 131_073);
    assert!(has(folder.path(), &mixed()));
}

struct Shelves {
    all: Vec<Shelf>,
    liar: Option<u32>,
}

impl Peers for Shelves {
    fn get_pieces(
        &self,
        rank: u32,
        request: &GetPiecesRequest,
    ) -> Result<GetPiecesResponse, TransferError> {
        let mut answer = self.all[rank as usize].serve(request);
        if let Some(byte) = answer.data.last_mut().filter(|_| self.liar == Some(rank)) {
            *byte ^= 1;
        }
        Ok(answer)
    }
}

/// Returns how many times the replicas have sent the tree to a gang of four.
fn copies_sent(liar: Option<u32>) -> f64 {
    let cluster = Cluster::default();
    let large = (0..8).map(|it| (format!("shard-{it}"), noise(it, (3 << 20) + 5)));
    let small = (0..300).map(|it| (format!("small/{it}"), vec![it as u8; 10_000 + it]));
    let content = Content::from_iter(large.chain(small));
    let (tree, info) = store(&cluster, &content, &Tree::default());
    let peers = Shelves { all: (0..4).map(|_| Shelf::default()).collect(), liar };
    let folders = Vec::from_iter((0..4).map(|_| tempfile::tempdir().unwrap()));
    try_map(0..4, 4, |rank: u32| {
        let shelf = &peers.all[rank as usize];
        let team = Team { rank, members: 4, common: &tree, peers: &peers, shelf };
        fetch(&cluster, &info, folders[rank as usize].path(), Some(team))
    })
    .unwrap();
    assert!(folders.iter().all(|folder| has(folder.path(), &content)));
    let sent_bytes = cluster.0.lock().sent_bytes;
    sent_bytes as f64 / tree.total_bytes() as f64
}

#[test]
fn the_replicas_send_a_tree_once_for_a_whole_gang() {
    assert!(copies_sent(None) < 1.01);
}

#[test]
fn the_replicas_take_the_place_of_a_peer_that_lies() {
    assert!((1.5..2.5).contains(&copies_sent(Some(2))));
}

#[test]
fn urgent_chunks_go_first_and_a_slow_link_gets_fewer() {
    let mut queue = Queue::default();
    let mut add = |priority| queue.add(Direction::Up, priority);
    let saves = Vec::from_iter((0..=WINDOW_FIRST).map(|_| add(Priority::Checkpoints)));
    let output = add(Priority::Outputs);
    assert!(!queue.start(saves[0], 0) && queue.start(output, 0));
    let started = saves.iter().filter(|ticket| queue.start(**ticket, 0)).count();
    assert_eq!(started, WINDOW_FIRST - 1);
    queue.finish(output, SLOW_CHUNK_MS);
    assert!(!queue.start(saves[started], SLOW_CHUNK_MS), "the window has halved");
    let download = queue.add(Direction::Down, Priority::Restore);
    assert!(queue.start(download, SLOW_CHUNK_MS));
}

#[test]
fn a_small_state_does_not_wait_for_a_full_window() {
    let mut queue = Queue::default();
    for number in 0..=WINDOW_FIRST {
        let output = queue.add(Direction::Up, Priority::Outputs);
        assert_eq!(queue.start(output, 0), number < WINDOW_FIRST);
    }
    let state = queue.add(Direction::Up, Priority::SmallState);
    assert!(queue.start(state, 0));
}

#[test]
fn a_checkpoint_waits_for_a_sync_and_a_small_state_does_not() {
    let cluster = Cluster::default();
    let transfers = Arc::new(Transfers::default());
    let upload = |priority| {
        let link = Link { priority, ..link(&cluster, &transfers) };
        let file = NewFile { path: "weights", bytes: 10, is_optional: false };
        let source = |_, _, buffer: &mut [u8]| {
            buffer.fill(priority as u8);
            Ok(())
        };
        let writer = Writer { link, holder: Holder::new(), is_private: false };
        writer.files(&[file], &source, &KnownPieces::default()).unwrap();
    };
    let sync = transfers.begin_sync();
    // If it paused, it would use up the pause of the checkpoint.
    upload(Priority::SmallState);
    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| upload(Priority::Checkpoints));
        std::thread::sleep(std::time::Duration::from_millis(100));
        assert!(!checkpoint.is_finished());
        drop(sync);
    });
}
