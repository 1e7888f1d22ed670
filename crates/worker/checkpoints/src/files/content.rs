//! Looks into a file to see whether it was written to its end.

use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::Value;

use super::chunks::open_regular;
use crate::core::listing::{Content, Signs};
use crate::limits::JSON_BYTES_MAX;

/// The signatures of a zip archive's first entry and last record (APPNOTE.TXT, 4.3.7 and 4.3.16).
const ZIP_BEGINNING: &[u8; 4] = b"PK\x03\x04";
const ZIP_END: &[u8; 4] = b"PK\x05\x06";
/// The size of a ZIP file's end record. Its last two bytes give the length of a trailing comment.
const ZIP_END_BYTES: usize = 22;

/// Returns the signs that follow from the bytes. A file that can't be read has none.
pub(super) fn inspect(location: &Path) -> Signs {
    let read = open_regular(location).and_then(|file| {
        let is_json = location.extension().is_some_and(|ending| ending == "json");
        if is_json { inspect_json(file) } else { inspect_zip(&file) }
    });
    read.unwrap_or_default()
}

/// Many programs write lines of JSON into a `.json` file. So an invalid one isn't called torn.
fn inspect_json(file: File) -> io::Result<Signs> {
    if file.metadata()?.len() > JSON_BYTES_MAX {
        return Ok(Signs::default());
    }
    let text = io::read_to_string(BufReader::new(file))?;
    // Python writes these words for a loss that has diverged.
    let text = text.replace("NaN", "0").replace("Infinity", "0");
    let value: Value = serde_json::from_str(&text)?;
    let names_best = value["best_model_checkpoint"].is_string();
    Ok(Signs { content: Content::Whole, names_best, ..Signs::default() })
}

fn inspect_zip(file: &File) -> io::Result<Signs> {
    let mut beginning = [0; 4];
    file.read_exact_at(&mut beginning, 0)?;
    if beginning != *ZIP_BEGINNING {
        return Ok(Signs::default());
    }
    let bytes = file.metadata()?.len();
    let tail_bytes = bytes.min((ZIP_END_BYTES + usize::from(u16::MAX)) as u64);
    let mut tail = vec![0; tail_bytes as usize];
    file.read_exact_at(&mut tail, bytes - tail_bytes)?;
    let is_last_record = |(at, record): (usize, &[u8])| {
        let comment_bytes = usize::from(u16::from_le_bytes([record[20], record[21]]));
        record.starts_with(ZIP_END) && at + ZIP_END_BYTES + comment_bytes == tail.len()
    };
    let is_whole = tail.windows(ZIP_END_BYTES).enumerate().rev().any(is_last_record);
    Ok(Signs { content: if is_whole { Content::Whole } else { Content::Torn }, ..Signs::default() })
}
