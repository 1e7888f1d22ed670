//! Paths in a tree. They are relative, and have `/` between their parts. The tree itself has the
//! empty path.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// A byte that isn't UTF-8 becomes the character at this offset, in a plane for private use.
const ESCAPES: u32 = 0x10_FF00;

fn escaped_byte(letter: char) -> Option<u8> {
    u32::from(letter).checked_sub(ESCAPES).and_then(|byte| u8::try_from(byte).ok())
}

/// Returns a path of this machine as text. `to_os` gives the same bytes back.
pub fn of_os(path: &Path) -> String {
    let escape = |byte: &u8| char::from_u32(ESCAPES + u32::from(*byte));
    let mut text = String::new();
    for part in path.as_os_str().as_bytes().utf8_chunks() {
        for letter in part.valid().chars() {
            match escaped_byte(letter) {
                Some(_) => text.extend(letter.to_string().as_bytes().iter().filter_map(escape)),
                None => text.push(letter),
            }
        }
        text.extend(part.invalid().iter().filter_map(escape));
    }
    text
}

/// Undoes `of_os`. No ASCII character is ever escaped, so an escape can't hide a slash or a dot.
pub fn to_os(path: &str) -> PathBuf {
    let mut bytes = Vec::with_capacity(path.len());
    for letter in path.chars() {
        match escaped_byte(letter).filter(|byte| !byte.is_ascii()) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    OsString::from_vec(bytes).into()
}

/// Returns where a path of the tree at `root` is on this machine.
pub fn locate(root: &Path, path: &str) -> PathBuf {
    if path.is_empty() { root.to_owned() } else { root.join(to_os(path)) }
}

/// Returns the last part of a path.
pub fn name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the folder that contains a path. The tree itself has none.
pub fn parent(path: &str) -> Option<&str> {
    let above = path.rsplit_once('/').map_or("", |(above, _)| above);
    (!path.is_empty()).then_some(above)
}

/// Returns the folders above a path, the nearest first.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(parent(path), |above| parent(above))
}

/// Returns the path itself, and then the folders above it.
pub fn upwards(path: &str) -> impl Iterator<Item = &str> {
    std::iter::once(path).chain(ancestors(path))
}

/// Returns the rest of a path that is below `folder`.
pub fn inside<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    match folder {
        "" => Some(path).filter(|path| !path.is_empty()),
        _ => path.strip_prefix(folder)?.strip_prefix('/'),
    }
}

/// Returns the path of a name in a folder.
pub fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") }
}

/// Returns the items of all paths below `folder`, without that of the folder itself.
pub fn below<'a, T>(
    items: &'a BTreeMap<String, T>,
    folder: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    let prefix = join(folder, "");
    let from_prefix = items.range(prefix.clone()..);
    let inside = from_prefix.take_while(move |(path, _)| path.starts_with(&prefix));
    inside.filter(|(path, _)| !path.is_empty())
}

/// Returns the items of `top` and of all paths below it.
pub fn tree<'a, T>(
    items: &'a BTreeMap<String, T>,
    top: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    items.get_key_value(top).into_iter().chain(below(items, top))
}

/// Returns a path for a message.
pub fn shown(path: &str) -> &str {
    if path.is_empty() { "." } else { path }
}

/// Removes `top` and all paths below it, and returns their items.
pub fn take_tree<T>(items: &mut BTreeMap<String, T>, top: &str) -> Vec<(String, T)> {
    let all = Vec::from_iter(tree(items, top).map(|(path, _)| path.clone()));
    all.iter().filter_map(|path| items.remove_entry(path)).collect()
}
