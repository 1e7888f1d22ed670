//! The files of a state-table database, as checkpoints write them and snapshots carry them.

use std::collections::BTreeMap;

use super::node::Rows;

/// The file that says how many pieces there are. Without it there is no database.
pub(super) const CURRENT: &str = "CURRENT";
/// Size at which a piece ends, in bytes.
const PIECE_BYTES: usize = 2 << 10;

fn put(out: &mut Vec<u8>, part: &[u8]) {
    out.extend_from_slice(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    out.extend_from_slice(part);
}

fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

fn opened(bytes: &[u8]) -> Option<&[u8]> {
    let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    (crc32c::crc32c(body).to_le_bytes() == crc).then_some(body)
}

/// Returns the files that contain `rows`, by name.
pub(super) fn files(rows: &Rows) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut piece = Vec::new();
    let mut count = 0_u32;
    for (key, value) in rows {
        put(&mut piece, key);
        put(&mut piece, value);
        if piece.len() >= PIECE_BYTES {
            files.insert(format!("{count:06}.sst"), sealed(std::mem::take(&mut piece)));
            count += 1;
        }
    }
    if !piece.is_empty() {
        files.insert(format!("{count:06}.sst"), sealed(piece));
        count += 1;
    }
    let mut current = count.to_le_bytes().to_vec();
    current.extend_from_slice(&(rows.len() as u64).to_le_bytes());
    files.insert(CURRENT.to_owned(), sealed(current));
    files
}

fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, tail) = rest.split_at_checked(4)?;
    let length = usize::try_from(u32::from_le_bytes(length.try_into().ok()?)).ok()?;
    let (part, tail) = tail.split_at_checked(length)?;
    *rest = tail;
    Some(part)
}

/// Why the files of a database can't be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum CorruptImage {
    #[error("{0} is missing")]
    Missing(String),
    #[error("the checksum of {0} is wrong")]
    Checksum(String),
    #[error("{0}")]
    Malformed(&'static str),
}

/// Reads all rows. `file` returns the content of the file with this name.
pub(super) fn rows<'a>(file: impl Fn(&str) -> Option<&'a [u8]>) -> Result<Rows, CorruptImage> {
    let body = |name: &str| {
        let bytes = file(name).ok_or_else(|| CorruptImage::Missing(name.to_string()))?;
        opened(bytes).ok_or_else(|| CorruptImage::Checksum(name.to_string()))
    };
    let current = body(CURRENT)?;
    let (count, total) =
        current.split_at_checked(4).ok_or(CorruptImage::Malformed("CURRENT is too short"))?;
    let count = count
        .try_into()
        .map(u32::from_le_bytes)
        .map_err(|_| CorruptImage::Malformed("CURRENT is too short"))?;
    let mut rows = Rows::new();
    for number in 0..count {
        let mut rest = body(&format!("{number:06}.sst"))?;
        while !rest.is_empty() {
            let key = take(&mut rest).ok_or(CorruptImage::Malformed("a row is cut off"))?;
            let value = take(&mut rest).ok_or(CorruptImage::Malformed("a row is cut off"))?;
            rows.insert(key.to_vec(), value.to_vec());
        }
    }
    if total != (rows.len() as u64).to_le_bytes() {
        return Err(CorruptImage::Malformed("some rows are missing"));
    }
    Ok(rows)
}

/// Reads the values of `keys`. Like the real database, it only verifies the pieces that it needs.
pub(super) fn peek<'a>(
    file: impl Fn(&str) -> Option<&'a [u8]>,
    keys: &[&[u8]],
) -> Result<Vec<Option<Vec<u8>>>, CorruptImage> {
    let current = file(CURRENT).ok_or(CorruptImage::Missing(CURRENT.to_owned()))?;
    let current = opened(current)
        .and_then(|body| body.split_at_checked(4))
        .ok_or(CorruptImage::Malformed("CURRENT is corrupt"))?;
    let count = current
        .0
        .try_into()
        .map(u32::from_le_bytes)
        .map_err(|_| CorruptImage::Malformed("CURRENT is too short"))?;
    let mut found = vec![None; keys.len()];
    for number in 0..count {
        let name = format!("{number:06}.sst");
        let bytes = file(&name).ok_or_else(|| CorruptImage::Missing(name.clone()))?;
        let mut rest = bytes.get(..bytes.len().saturating_sub(4)).unwrap_or_default();
        while let Some((key, value)) = take(&mut rest).and_then(|key| Some((key, take(&mut rest)?)))
        {
            let Some(place) = keys.iter().position(|wanted| *wanted == key) else { continue };
            opened(bytes).ok_or_else(|| CorruptImage::Checksum(name.clone()))?;
            found[place] = Some(value.to_vec());
        }
    }
    Ok(found)
}
