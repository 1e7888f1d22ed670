//! Recognizes files that look like credentials.

use std::path::Path;

use raftgrid_proto::packing_rules::{
    CREDENTIAL_BYTES_MAX, CREDENTIAL_CONTENTS, CREDENTIAL_ENDINGS, CREDENTIAL_NAMES,
    TEMPLATE_ENDINGS,
};

/// Judges a file or folder by its name, and a small file also by its content.
pub fn look_like(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let ends_in = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    // A package can have such a name, and code can mention keys.
    if ends_in(TEMPLATE_ENDINGS) || name.ends_with(".py") || path.join("__init__.py").exists() {
        return false;
    }
    let is_small = || {
        path.metadata().is_ok_and(|found| found.is_file() && found.len() <= CREDENTIAL_BYTES_MAX)
    };
    let has_key = || {
        std::fs::read_to_string(path)
            .is_ok_and(|text| CREDENTIAL_CONTENTS.iter().any(|part| text.contains(part)))
    };
    CREDENTIAL_NAMES.contains(&&*name)
        || name.starts_with(".env.")
        || ends_in(CREDENTIAL_ENDINGS)
        || (is_small() && has_key())
}
