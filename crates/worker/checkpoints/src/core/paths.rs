//! Paths in a checkpoint folder.

use std::collections::BTreeMap;

/// Returns the last part of a path.
pub fn name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the folder that contains a path. The checkpoint folder itself has none.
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
