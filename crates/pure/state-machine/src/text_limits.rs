//! Checks and cuts texts that come from users.

use std::collections::BTreeMap;

use protobuf::Message;
use raftgrid_base::hex;
use raftgrid_proto::limits::{
    CPU_MILLI_MAX, GPUS_MAX, ID_BYTES_MAX, PRIORITY_MAX, REASON_BYTES_MAX, REQUIREMENTS_BYTES_MAX,
    SLOTS_MAX,
};
use raftgrid_proto::outputs;
use raftgrid_proto::v1::{Limits, Resources, TaskSpec};
use sha2::{Digest as _, Sha256};

use crate::error::Fault;
use crate::limits::{
    LABELS_MAX, LIMIT_MAX, MEMORY_BYTES_MAX, NOTE_BYTES_MAX, SPEC_BYTES_MAX, TASK_SECRETS_MAX,
};
use crate::reply::invalid;

fn plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

/// Checks a name. It begins with a letter or digit, and has only letters, digits, `.`, `_`, `-` and
/// the characters in `extra`.
pub(crate) fn check_name(
    field: &str,
    name: &str,
    bytes_max: usize,
    extra: &[u8],
) -> Result<(), Fault> {
    if name.is_empty() {
        return Err(invalid(field, "must not be empty"));
    }
    if name.len() > bytes_max {
        return Err(invalid(field, format!("at most {bytes_max} bytes, is {}", name.len())));
    }
    let known = name.bytes().all(|byte| plain(byte) || extra.contains(&byte));
    if !known || !name.as_bytes()[0].is_ascii_alphanumeric() {
        return Err(invalid(
            field,
            "letters, digits, '.', '_' and '-' only, beginning with a letter or a digit",
        ));
    }
    Ok(())
}

/// Reads the id of an artifact, or a version. Each number has one spelling, without a sign and
/// without leading zeros. So equal numbers are equal texts.
pub(crate) fn parse_number(text: &str) -> Option<u64> {
    let is_canonical = text == "0" || text.starts_with(|first: char| ('1'..='9').contains(&first));
    text.parse().ok().filter(|_| is_canonical)
}

/// Checks the id of a task or node. It can also have `/`, `:` and `@`.
pub(crate) fn check_id(field: &str, id: &str) -> Result<(), Fault> {
    check_name(field, id, ID_BYTES_MAX, b"/:@")
}

/// Checks the name of a secret, which is also that of an environment variable.
pub(crate) fn check_variable(field: &str, name: &str) -> Result<(), Fault> {
    check_bytes(field, name.len(), ID_BYTES_MAX)?;
    let is_known = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_known
        || !name.starts_with(|first: char| first.is_ascii_alphabetic())
        || name.starts_with("RAFTGRID_")
    {
        return Err(invalid(
            field,
            "must be a name such as HF_TOKEN, and must not begin with RAFTGRID_",
        ));
    }
    Ok(())
}

pub(crate) fn check_bytes(field: &str, bytes: usize, bytes_max: usize) -> Result<(), Fault> {
    if bytes > bytes_max {
        return Err(invalid(field, format!("at most {bytes_max} bytes, is {bytes}")));
    }
    Ok(())
}

/// Checks that `digest` can be a SHA-256.
pub(crate) fn check_digest(field: &str, digest: &[u8]) -> Result<(), Fault> {
    if digest.len() != 32 {
        return Err(invalid(field, format!("a digest has 32 bytes, this has {}", digest.len())));
    }
    Ok(())
}

pub(crate) fn check_resources(field: &str, resources: &Resources) -> Result<(), Fault> {
    let numbers = [
        ("cpu_milli", resources.cpu_milli, CPU_MILLI_MAX),
        ("memory_bytes", resources.memory_bytes, MEMORY_BYTES_MAX),
        ("gpus", u64::from(resources.gpus), u64::from(GPUS_MAX)),
        ("slots", u64::from(resources.slots), u64::from(SLOTS_MAX)),
    ];
    for (name, value, most) in numbers {
        if value > most {
            return Err(invalid(&format!("{field}.{name}"), format!("at most {most}, is {value}")));
        }
    }
    Ok(())
}

fn check_limits(field: &str, limits: &Limits) -> Result<(), Fault> {
    let numbers = [
        ("memory_bytes", limits.memory_bytes, MEMORY_BYTES_MAX),
        ("processes", limits.processes, LIMIT_MAX),
        ("cpu_milli", limits.cpu_milli, CPU_MILLI_MAX),
    ];
    for (name, value, most) in numbers {
        if value > most {
            return Err(invalid(&format!("{field}.{name}"), format!("at most {most}, is {value}")));
        }
    }
    Ok(())
}

pub(crate) fn check_spec(field: &str, spec: &TaskSpec) -> Result<(), Fault> {
    check_bytes(field, spec.compute_size() as usize, SPEC_BYTES_MAX)?;
    check_resources(&format!("{field}.resources"), spec.get_resources())?;
    if !(0..=PRIORITY_MAX).contains(&spec.priority) {
        return Err(invalid(
            &format!("{field}.priority"),
            format!("0..{PRIORITY_MAX}, is {}", spec.priority),
        ));
    }
    let lists = [
        ("constraints", spec.constraints.len()),
        ("env", spec.env.len()),
        ("preferred_nodes", spec.preferred_nodes.len()),
    ];
    for (name, len) in lists {
        if len > LABELS_MAX {
            return Err(invalid(
                &format!("{field}.{name}"),
                format!("at most {LABELS_MAX}, is {len}"),
            ));
        }
    }
    if spec.constraints.iter().any(|constraint| constraint.key.is_empty()) {
        return Err(invalid(&format!("{field}.constraints"), "a key must not be empty"));
    }
    check_limits(&format!("{field}.limits"), spec.get_limits())?;
    check_bytes(&format!("{field}.requirements"), spec.requirements.len(), REQUIREMENTS_BYTES_MAX)?;
    check_bytes(
        &format!("{field}.requirements_file"),
        spec.requirements_file.len(),
        NOTE_BYTES_MAX,
    )?;
    if !spec.requirements.is_empty() && !spec.requirements_file.is_empty() {
        return Err(invalid(
            &format!("{field}.requirements"),
            "either their text or a file in the bundle, not both",
        ));
    }
    if !matches!(spec.on_disconnect.as_str(), "" | "stop" | "continue") {
        return Err(invalid(&format!("{field}.on_disconnect"), "\"stop\" or \"continue\""));
    }
    if spec.secrets.len() > TASK_SECRETS_MAX {
        let why = format!("at most {TASK_SECRETS_MAX}, is {}", spec.secrets.len());
        return Err(invalid(&format!("{field}.secrets"), why));
    }
    spec.secrets.iter().try_for_each(|name| check_variable(&format!("{field}.secrets"), name))?;
    check_image(field, spec)?;
    check_checkpoints(field, spec)?;
    check_outputs(field, spec)
}

/// A restore deletes what the snapshot doesn't have. So the folder can't be the working folder, or
/// one above it.
fn check_checkpoints(field: &str, spec: &TaskSpec) -> Result<(), Fault> {
    let Some(checkpoints) = spec.checkpoints.as_ref() else { return Ok(()) };
    let path = &checkpoints.path;
    if outputs::name_of(path).is_empty() || path.split('/').any(|part| part == "..") {
        let why = format!("`{path}` must name a file or folder, such as `out`, without `..`");
        return Err(invalid(&format!("{field}.checkpoints.path"), why));
    }
    if checkpoints.resume_args.iter().chain([path]).any(|text| text.contains('\0')) {
        return Err(invalid(&format!("{field}.checkpoints"), "must have no zero byte"));
    }
    Ok(())
}

fn check_image(field: &str, spec: &TaskSpec) -> Result<(), Fault> {
    if spec.image.is_empty() {
        return Ok(());
    }
    let field = format!("{field}.image");
    if check_name(&field, &spec.image, NOTE_BYTES_MAX, b"/:@").is_err() || !is_image(&spec.image) {
        return Err(invalid(
            &field,
            "must name an image in a registry, such as docker.io/library/python:3.12",
        ));
    }
    if !spec.requirements.is_empty() || !spec.requirements_file.is_empty() {
        return Err(invalid(&field, "excludes requirements; install the packages in the image"));
    }
    Ok(())
}

/// Whether the text has the form `[HOST/]path[:TAG][@sha256:DIGEST]`.
fn is_image(text: &str) -> bool {
    let (name, digest) =
        text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
    let is_digest = |hex: &str| {
        hex.len() == 64 && hex.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_host = |(host, _): &(&str, &str)| host.contains(['.', ':']) && !host.ends_with(':');
    let rest = name.split_once('/').filter(is_host).map_or(name, |(_, rest)| rest);
    let (path, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
    path.split('/').all(|part| !part.is_empty() && !part.contains(char::is_uppercase))
        && !(tag.is_empty() || tag.contains([':', '/']))
        && digest.is_none_or(|digest| digest.strip_prefix("sha256:").is_some_and(is_digest))
}

/// Refuses outputs that would replace each other.
fn check_outputs(field: &str, spec: &TaskSpec) -> Result<(), Fault> {
    let mut paths = BTreeMap::new();
    for path in spec.outputs.iter().chain(&spec.optional_outputs) {
        let why = match paths
            .insert(outputs::name_of(path).trim_end_matches(outputs::FOLDER_SUFFIX), path)
        {
            _ if outputs::name_of(path).is_empty() => {
                format!("`{path}` must end with the name of a file or folder")
            }
            Some(other) if other != path => {
                format!("`{other}` and `{path}` may get the same name; rename one")
            }
            Some(_) | None => continue,
        };
        return Err(invalid(&format!("{field}.outputs"), why));
    }
    Ok(())
}

/// Cuts a reason to `REASON_BYTES_MAX` bytes, between characters.
pub(crate) fn cut(reason: &str) -> String {
    cut_to(reason, REASON_BYTES_MAX)
}

/// Cuts a text to `bytes_max` bytes, between characters.
pub(crate) fn cut_to(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = (0..=bytes_max).rev().find(|&at| text.is_char_boundary(at)).unwrap_or(0);
    text[..end].to_owned()
}

/// Returns the SHA-256 of the parts. Each one is hashed with its length, so different lists of
/// parts have different hashes.
pub(crate) fn hash_parts(parts: &[&[u8]]) -> Vec<u8> {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().to_vec()
}

pub(crate) fn sha256(bytes: &[u8]) -> Vec<u8> {
    Sha256::digest(bytes).to_vec()
}

/// Returns the first 6 bytes of a digest in hexadecimal, for messages.
pub(crate) fn short_hex(bytes: &[u8]) -> String {
    hex::encode(bytes.get(..6).unwrap_or(bytes))
}

pub(crate) fn encode(message: &impl Message) -> Vec<u8> {
    message.write_to_bytes().expect("a message without required fields always encodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_an_engine_can_pull_are_images() {
        let digest = format!("sha256:{}", "0f".repeat(32));
        for text in
            ["a", "a/b:V1", "Host:5000/a", &format!("a.io/b/c:1@{digest}"), &format!("a@{digest}")]
        {
            assert!(is_image(text), "{text}");
        }
        for text in [
            "UPPER/a",
            "a.io/B",
            "a@sha256:abc",
            "docker://a",
            "a:",
            "a:1:2",
            "a//b",
            "/a",
            "a.io/",
        ] {
            assert!(!is_image(text), "{text}");
        }
    }
}
