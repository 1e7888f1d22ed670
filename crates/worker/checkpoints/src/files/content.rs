//! Looks into a file to see whether it was written to its end.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use raftgrid_trees::files::open_regular;
use raftgrid_trees::paths;
use serde_json::Value;

use super::pickles;
use crate::core::listing::{Content, Signs};
use crate::limits::INSPECTED_BYTES_MAX;

/// The signatures of a zip archive's first entry and last record (APPNOTE.TXT, 4.3.7 and 4.3.16).
const ZIP_BEGINNING: &[u8; 4] = b"PK\x03\x04";
const ZIP_END: &[u8; 4] = b"PK\x05\x06";
/// The size of a ZIP file's end record. Its last two bytes give the length of a trailing comment.
const ZIP_END_BYTES: usize = 22;
/// The pickle of a checkpoint has no tensors, so it ends within so many bytes.
const PICKLE_BYTES: u64 = 4 << 20;
const SAMPLE_BYTES: u64 = 4 << 10;
const SAMPLES: u64 = 8;

/// Returns the signs that follow from the bytes. A file that can't be read has none.
pub(super) fn inspect(location: &Path) -> Signs {
    let read = open_regular(location).and_then(|file| {
        let is_json = location.extension().is_some_and(|ending| ending == "json");
        if is_json {
            return inspect_json(file);
        }
        let mut signs = inspect_zip(&file)?;
        let is_lightning = location.extension().is_some_and(|ending| ending == "ckpt");
        if is_lightning || location.ends_with("training_args.bin") {
            let mut pickle = Vec::new();
            file.take(PICKLE_BYTES).read_to_end(&mut pickle)?;
            signs.best = pickles::text(&pickle, "best_model_path").and_then(name_of_best);
            signs.loads_best = pickles::is_true(&pickle, "load_best_model_at_end")
                && !pickles::is_true(&pickle, "save_on_each_node");
        }
        Ok(signs)
    });
    read.unwrap_or_default()
}

fn name_of_best(path: &str) -> Option<String> {
    Some(paths::name(path).to_owned()).filter(|name| !name.is_empty())
}

/// Returns some bytes from all parts of a file.
pub(super) fn samples(location: &Path) -> io::Result<Vec<u8>> {
    let file = open_regular(location)?;
    let bytes = file.metadata()?.len();
    let length = bytes.min(SAMPLE_BYTES);
    let mut all = Vec::new();
    for index in 0..SAMPLES {
        let mut sample = vec![0; length as usize];
        file.read_exact_at(&mut sample, (bytes - length) / (SAMPLES - 1) * index)?;
        all.append(&mut sample);
    }
    Ok(all)
}

/// Many programs write lines of JSON into a `.json` file. So an invalid one isn't called torn.
fn inspect_json(file: File) -> io::Result<Signs> {
    if file.metadata()?.len() > INSPECTED_BYTES_MAX {
        return Ok(Signs::default());
    }
    let text = io::read_to_string(BufReader::new(file))?;
    // Python writes these words for a loss that has diverged.
    let text = text.replace("NaN", "0").replace("Infinity", "0");
    let value: Value = serde_json::from_str(&text)?;
    let best = value["best_model_checkpoint"].as_str().and_then(name_of_best);
    Ok(Signs { content: Content::Whole, best, ..Signs::default() })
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
