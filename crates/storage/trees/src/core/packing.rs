//! Cuts files into chunks. A large file is cut at fixed offsets, so a part that stays is found
//! again. Small files share a chunk, because each chunk costs a row and several fsyncs.

use std::collections::BTreeSet;

use crate::limits::{
    CHUNK_BYTES, PACK_BYTES_MAX, PACK_FILES_MAX, SEPARATE_FOLDERS_MAX, SMALL_FILE_BYTES,
};

/// A range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The file's position in the list.
    pub file: usize,
    pub offset: u64,
    pub bytes: u32,
}

/// Returns the ranges in each chunk. `files` are paths with their sizes.
pub fn chunks(files: &[(&str, u64)]) -> Vec<Vec<Cut>> {
    // A checkpoint's folder is deleted as a whole, and no other file should keep its chunks.
    let tops = BTreeSet::from_iter(files.iter().map(|(path, _)| top_folder(path)));
    let separates = tops.len() <= SEPARATE_FOLDERS_MAX;
    let mut order = Vec::from_iter(0..files.len());
    if separates {
        order.sort_by_key(|file| top_folder(files[*file].0));
    }
    let mut chunks = Vec::new();
    let mut pack = Vec::<Cut>::new();
    let mut pack_bytes = 0;
    for file in order {
        let (path, bytes) = files[file];
        if bytes >= SMALL_FILE_BYTES || bytes == 0 {
            chunks.extend(cuts(file, bytes).map(|cut| vec![cut]));
            continue;
        }
        let is_elsewhere = |last: &Cut| top_folder(files[last.file].0) != top_folder(path);
        let is_full = pack_bytes + bytes > PACK_BYTES_MAX || pack.len() == PACK_FILES_MAX;
        if is_full || (separates && pack.last().is_some_and(is_elsewhere)) {
            chunks.push(std::mem::take(&mut pack));
            pack_bytes = 0;
        }
        pack.extend(cuts(file, bytes));
        pack_bytes += bytes;
    }
    chunks.extend((!pack.is_empty()).then_some(pack));
    chunks
}

fn cuts(file: usize, total_bytes: u64) -> impl Iterator<Item = Cut> {
    (0..total_bytes).step_by(CHUNK_BYTES).map(move |offset| {
        let bytes = (total_bytes - offset).min(CHUNK_BYTES as u64) as u32;
        Cut { file, offset, bytes }
    })
}

fn top_folder(path: &str) -> &str {
    path.split_once('/').map_or("", |(top, _)| top)
}
