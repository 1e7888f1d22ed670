//! Reads single settings from the pickle in a file of `torch.save`, without running it.
//!
//! The pickle is the first entry of the archive, and isn't compressed. In a dict, the opcodes of a
//! value follow those of its key (Python's `pickletools`).

const BINUNICODE: u8 = b'X';
const BINPUT: u8 = b'q';
const LONG_BINPUT: u8 = b'r';
const NEWTRUE: u8 = 0x88;

pub(super) fn is_true(pickle: &[u8], key: &str) -> bool {
    value_of(pickle, key).is_some_and(|value| value.first() == Some(&NEWTRUE))
}

pub(super) fn text<'a>(pickle: &'a [u8], key: &str) -> Option<&'a str> {
    let (length, rest) = value_of(pickle, key)?.strip_prefix(&[BINUNICODE])?.split_first_chunk()?;
    str::from_utf8(rest.get(..u32::from_le_bytes(*length) as usize)?).ok()
}

/// Returns the bytes from the value of the first such key on.
fn value_of<'a>(pickle: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let encoded = [&[BINUNICODE][..], &(key.len() as u32).to_le_bytes(), key.as_bytes()].concat();
    let rest = &pickle[memchr::memmem::find(pickle, &encoded)? + encoded.len()..];
    match *rest.first()? {
        BINPUT => rest.get(2..),
        LONG_BINPUT => rest.get(5..),
        _ => Some(rest),
    }
}
