//! Reads the files that people write, up to a limit. Text is UTF-8, or UTF-16 with a byte order
//! mark, which Windows PowerShell writes.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytesize::ByteSize;

/// Why a file can't be read. Each text follows the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it has more than {}", ByteSize(*.0 as u64).to_string().replace(".0 ", " "))]
    TooLarge(usize),
    #[error("it is not text in UTF-8; save it in that encoding")]
    NotText,
}

pub fn read(path: &Path, bytes_max: usize) -> Result<String, ReadError> {
    read_from(File::open(path)?, bytes_max)
}

/// The result has no byte order mark.
pub fn read_from(source: impl Read, bytes_max: usize) -> Result<String, ReadError> {
    let bytes = read_bytes(source, bytes_max)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed { Err(ReadError::NotText) } else { Ok(text.into_owned()) }
}

/// Reads at most one byte more than `bytes_max`, so the source may be endless.
pub fn read_bytes(source: impl Read, bytes_max: usize) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max { Err(ReadError::TooLarge(bytes_max)) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encodings_of_windows_are_read_or_named() {
        for bytes in [&b"f\xc3\xbc"[..], b"\xef\xbb\xbff\xc3\xbc", b"\xff\xfef\0\xfc\0"] {
            assert_eq!(read_from(bytes, 9).expect("text"), "fü");
        }
        assert!(matches!(read_from(&b"f\xfcr"[..], 9), Err(ReadError::NotText)));
    }

    #[test]
    fn an_endless_file_is_refused_at_its_limit() {
        let error = read_from(io::repeat(b'a'), 1 << 20).expect_err("too large");
        assert_eq!(error.to_string(), "it has more than 1 MiB");
    }
}
