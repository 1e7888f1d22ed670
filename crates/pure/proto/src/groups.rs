//! Groups of users. A group owns the tasks, jobs, schedules and artifacts of its principals, and a
//! part of the keys.

/// The group of callers without a principal. It owns all keys outside `KEYS_OF_GROUPS`.
pub const SHARED: &str = "shared";
/// Begins the keys of all other groups.
pub const KEYS_OF_GROUPS: &str = "groups/";
/// Bytes of a group's name.
pub const GROUP_BYTES_MAX: usize = 32;
/// Bytes of a user's name within its group.
pub const USER_BYTES_MAX: usize = 95;

/// Returns the group of a principal, which is `GROUP/NAME` or "".
pub fn group_of(principal: &str) -> &str {
    principal.split_once('/').map_or(SHARED, |(group, _)| group)
}

/// Returns `groups/GROUP/`, or "" for the shared group.
pub fn key_prefix(group: &str) -> String {
    if group == SHARED { String::new() } else { format!("{KEYS_OF_GROUPS}{group}/") }
}

/// Returns the group that owns a key. `None`: the key begins with `groups/`, but names no group.
pub fn group_of_key(key: &[u8]) -> Option<&str> {
    let Some(rest) = key.strip_prefix(KEYS_OF_GROUPS.as_bytes()) else { return Some(SHARED) };
    let group = std::str::from_utf8(&rest[..rest.iter().position(|byte| *byte == b'/')?]).ok()?;
    Some(group).filter(|group| *group != SHARED && check_group(group).is_ok())
}

/// Whether a group owns all keys in `from..to`. `None` is the end of the keys.
pub fn owns_range(group: &str, from: &[u8], to: Option<&[u8]>) -> bool {
    // Both prefixes end with a slash, and the next byte is the digit 0.
    let end_of = |prefix: &str| format!("{}0", &prefix[..prefix.len() - 1]).into_bytes();
    let ends_by = |end: &[u8]| to.is_some_and(|to| to <= end);
    if group == SHARED {
        return ends_by(KEYS_OF_GROUPS.as_bytes()) || from >= end_of(KEYS_OF_GROUPS).as_slice();
    }
    let prefix = key_prefix(group);
    from.starts_with(prefix.as_bytes()) && ends_by(&end_of(&prefix))
}

/// Why a text can't name a group or a principal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    #[error("must be GROUP/NAME")]
    NoGroup,
    #[error(
        "the {what} must begin with a letter or digit, and have at most {bytes_max} letters, \
         digits and {signs}"
    )]
    Part { what: &'static str, bytes_max: usize, signs: &'static str },
}

/// Fails if `group` can't be the name of a group.
pub fn check_group(group: &str) -> Result<(), InvalidName> {
    check_part("group", group, GROUP_BYTES_MAX, "._-")
}

/// Fails if `principal` isn't `GROUP/NAME`.
pub fn check_principal(principal: &str) -> Result<(), InvalidName> {
    let (group, user) = principal.split_once('/').ok_or(InvalidName::NoGroup)?;
    check_group(group)?;
    check_part("name", user, USER_BYTES_MAX, "._-@+|:")
}

fn check_part(
    what: &'static str,
    text: &str,
    bytes_max: usize,
    signs: &'static str,
) -> Result<(), InvalidName> {
    let known = text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter));
    if known
        && text.len() <= bytes_max
        && text.starts_with(|letter: char| letter.is_ascii_alphanumeric())
    {
        return Ok(());
    }
    Err(InvalidName::Part { what, bytes_max, signs })
}

const _: () = assert!(GROUP_BYTES_MAX + 1 + USER_BYTES_MAX <= crate::limits::ID_BYTES_MAX);
