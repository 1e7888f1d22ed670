//! Encodes artifact files into fragment files and back.

use std::sync::Arc;

use raftgrid_fragments::coding::{Coding, Layout, UNIT_BYTES};
use raftgrid_fragments::stripes::{EncodedFragment, StripesError, decode, rebuild};
use raftgrid_fragments::{FragmentReader, FragmentStore, FragmentWriter};

fn content(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 131 + at / 251) as u8).collect()
}

fn written(store: &FragmentStore, bytes: &[u8]) -> FragmentWriter {
    let mut writer = store.create().unwrap();
    writer.write(bytes).unwrap();
    writer.finish(None, None).unwrap();
    writer
}

/// Returns all fragments of artifact 1 as files.
fn fragments(store: &FragmentStore, layout: Layout) -> Vec<FragmentWriter> {
    let encode = |number| {
        let mut fragment =
            EncodedFragment::new(Arc::new(store.open_fragment(1, 0).unwrap()), layout, number);
        let mut writer = store.create().unwrap();
        fragment.write_to(&mut writer).unwrap();
        writer.finish(Some(layout.fragment_bytes()), None).unwrap();
        // Pieces that match no boundary must give the same bytes.
        let mut in_pieces = vec![u8::MAX; layout.fragment_bytes() as usize];
        for (at, piece) in (0..).step_by(70_001).zip(in_pieces.chunks_mut(70_001)) {
            assert_eq!(fragment.read_at(at, piece).unwrap(), piece.len());
        }
        assert!(in_pieces == writer.reader().unwrap().read_all().unwrap());
        writer
    };
    (0..layout.coding().fragments()).map(encode).collect()
}

fn but(all: &[FragmentWriter], lost: &[usize]) -> Vec<(usize, FragmentReader)> {
    let left = all.iter().enumerate().filter(|(number, _)| !lost.contains(number));
    left.map(|(number, writer)| (number, writer.reader().unwrap())).collect()
}

#[test]
fn any_k_fragments_restore_the_artifact_and_every_fragment() {
    let root = tempfile::tempdir().unwrap();
    let store = FragmentStore::open(root.path()).unwrap();
    for (k, m, bytes) in
        [(2, 1, 3 * UNIT_BYTES + 77), (3, 2, 6 * UNIT_BYTES), (3, 2, 12_345), (2, 1, 1)]
    {
        let layout = Layout::new(Coding::new(k, m).unwrap(), bytes as u64);
        let original = content(bytes);
        store.keep(written(&store, &original), 1, 0).unwrap();
        let whole = store.open_fragment(1, 0).unwrap();
        let all = fragments(&store, layout);
        assert_eq!(all.len(), k + m);
        for first in 0..k + m {
            let lost: Vec<usize> = (0..m).map(|next| (first + next) % (k + m)).collect();
            let left = but(&all, &lost);
            let mut target = store.create().unwrap();
            decode(layout, &left, &mut target).unwrap();
            target.finish(Some(bytes as u64), Some(&whole.digest())).unwrap();
            assert!(
                target.reader().unwrap().read_all().unwrap() == original,
                "{k}+{m}, without {lost:?}"
            );
            let mut target = store.create().unwrap();
            rebuild(layout, &left, first, &mut target).unwrap();
            let digest = all[first].reader().unwrap().digest();
            target.finish(Some(layout.fragment_bytes()), Some(&digest)).unwrap();
        }
    }
}

#[test]
fn the_error_names_the_corrupt_source() {
    let root = tempfile::tempdir().unwrap();
    let store = FragmentStore::open(root.path()).unwrap();
    let layout = Layout::new(Coding::new(2, 1).unwrap(), 400_000);
    store.keep(written(&store, &content(400_000)), 1, 0).unwrap();
    let all = fragments(&store, layout);
    let mut readers = but(&all, &[0]);
    let mut broken = store.create().unwrap();
    let whole = readers[1].1.read_all().unwrap();
    broken.write(&whole).unwrap();
    broken.finish(None, None).unwrap();
    store.keep(broken, 2, 0).unwrap();
    let path = root.path().join("2/0");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[70_000] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    readers[1].1 = store.open_fragment(2, 0).unwrap();
    let failed = decode(layout, &readers, &mut store.create().unwrap());
    assert!(matches!(failed, Err(StripesError::Source { source_number: 1, .. })), "{failed:?}");
}
