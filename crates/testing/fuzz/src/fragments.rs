//! Fragments of an artifact with damaged files and rows. Decoding gives the artifact or an error.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_base::SplitMix64;
use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_fragments::footer::{Footer, footer_bytes};
use raftgrid_fragments::limits::BLOCK_BYTES;
use raftgrid_fragments::stripes::{self, EncodedFragment};
use raftgrid_fragments::{FragmentReader, FragmentStore};

use crate::choices::Choices;

const ARTIFACT: u64 = 1;

fn encode(store: &FragmentStore, data: &[u8], layout: Layout) -> [u8; 32] {
    let mut whole = store.create_in_memory(layout.total_bytes());
    whole.write(data).expect("in memory");
    let digest = whole.finish(None, None).expect("in memory");
    let whole = Arc::new(whole.reader().expect("it is finished"));
    for fragment in 0..layout.coding().fragments() {
        let mut writer = store.create().expect("writable").for_fragment(None);
        EncodedFragment::new(whole.clone(), layout, fragment)
            .write_to(&mut writer)
            .expect("the data are whole");
        writer.finish(None, None).expect("writable");
        store.keep(writer, ARTIFACT, fragment as u64).expect("writable");
    }
    digest
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(folder).expect("ours").flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
        .into_iter()
        .flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] })
        .collect()
}

/// Damages a file by accident, or like a peer that also computes the checksums.
fn damage(choices: &mut Choices<'_>, file: &Path, data_bytes: u64) {
    let mut bytes = std::fs::read(file).expect("ours");
    let forges = choices.one_in(2);
    if forges {
        bytes.truncate(data_bytes as usize);
    }
    choices.damage(&mut bytes);
    if forges {
        let total_bytes = if choices.one_in(4) { choices.number() } else { bytes.len() as u64 };
        let blocks = bytes.chunks(BLOCK_BYTES).map(crc32c::crc32c).collect();
        bytes.extend(Footer { total_bytes, digest: [0; 32], blocks }.encode());
    }
    let _ = Footer::decode(&bytes[bytes.len().saturating_sub(footer_bytes(data_bytes) as usize)..]);
    std::fs::write(file, bytes).expect("writable");
}

pub(crate) fn decode(choices: &mut Choices<'_>) -> bool {
    let Ok(coding) = Coding::new(1 + choices.below(4), 1 + choices.below(3)) else { return false };
    let length =
        choices.below(300) + if choices.one_in(16) { choices.below(5) * BLOCK_BYTES } else { 0 };
    let data = SplitMix64::new(0).bytes(length);
    let mut layout = Layout::new(coding, length as u64);
    let folder = tempfile::tempdir().expect("a folder");
    let store = FragmentStore::open(folder.path()).expect("writable");
    let digest = encode(&store, &data, layout);
    for file in files_below(folder.path()) {
        if choices.one_in(3) {
            damage(choices, &file, layout.fragment_bytes());
        }
    }
    if choices.one_in(8) {
        let code_id = coding.code_id() ^ choices.number() as u32;
        let Ok(other) = Coding::from_code_id(code_id, coding.fragments() ^ choices.below(4)) else {
            return false;
        };
        layout = Layout::new(other, u64::from(choices.number() as u32));
    }

    let mut sources: Vec<(usize, FragmentReader)> = Vec::new();
    for fragment in 0..coding.fragments() {
        let Some(reader) =
            store.open_fragment(ARTIFACT, fragment as u64).ok().filter(|_| !choices.one_in(4))
        else {
            continue;
        };
        let _ = (reader.verify(), reader.read_at(choices.number(), &mut [0; 100]));
        sources.push((if choices.one_in(16) { choices.below(40) } else { fragment }, reader));
    }
    let _ = stripes::rebuild(layout, &sources, choices.below(10), &mut store.create_in_memory(0));
    let mut target = store.create_in_memory(length as u64);
    if stripes::decode(layout, &sources, &mut target).is_err()
        || target.finish(None, Some(&digest)).is_err()
    {
        return false;
    }
    assert!(target.reader().and_then(|reader| reader.read_all()).is_ok_and(|found| found == data));
    true
}
