//! Recognizes files that look like credentials.

use std::path::Path;

const NAMES: &[&str] = &[
    ".aws",
    ".docker",
    ".env",
    ".envrc",
    ".git-credentials",
    ".gnupg",
    ".kube",
    ".netrc",
    ".npmrc",
    ".pgpass",
    ".pypirc",
    ".ssh",
    "credentials",
    "credentials.csv",
    "credentials.json",
    "kaggle.json",
    "secrets.json",
    "secrets.toml",
    "secrets.yaml",
    "secrets.yml",
];
const ENDINGS: &[&str] = &[".env", ".key", ".p12", ".pfx"];
/// Files such as `.env.example` have no values.
const TEMPLATES: &[&str] = &[".example", ".sample", ".template"];
/// Private keys, and the access files of raftgrid.
const CONTENTS: &[&str] = &["PRIVATE KEY-----", "\"rgu_", "\"rgj_", "\"rgn_"];
/// Only files up to this size are read.
const READ_BYTES_MAX: u64 = 32 * 1024;

/// Judges a file or folder by its name, and a small file also by its content.
pub fn look_like(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let ends_in = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    // A package can have such a name, and code can mention keys.
    if ends_in(TEMPLATES) || name.ends_with(".py") || path.join("__init__.py").exists() {
        return false;
    }
    let is_small =
        || path.metadata().is_ok_and(|found| found.is_file() && found.len() <= READ_BYTES_MAX);
    let has_key = || {
        std::fs::read_to_string(path)
            .is_ok_and(|text| CONTENTS.iter().any(|part| text.contains(part)))
    };
    NAMES.contains(&&*name)
        || name.starts_with(".env.")
        || ends_in(ENDINGS)
        || (is_small() && has_key())
}
