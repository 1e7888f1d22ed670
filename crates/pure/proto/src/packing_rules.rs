//! Which files of a folder travel to a cluster. `gridctl` and the Python client share these rules.

/// Bytes of a bundle: a script and its folder, as tar.
pub const BUNDLE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Files in a bundle.
pub const BUNDLE_FILES_MAX: usize = 10_000;
/// Folders that are never packed, because programs generate them.
pub const GENERATED_FOLDERS: &[&str] = &[
    "__pycache__",
    ".git",
    ".venv",
    ".pytest_cache",
    ".mypy_cache",
    ".ipynb_checkpoints",
    ".raftgrid-dev",
    ".demo",
];
/// Names what isn't packed, in the format of `.gitignore`.
pub const IGNORE_FILE: &str = ".raftgridignore";

/// Names of files and folders that usually hold credentials.
pub const CREDENTIAL_NAMES: &[&str] = &[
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
/// Endings of such names.
pub const CREDENTIAL_ENDINGS: &[&str] = &[".env", ".key", ".p12", ".pfx"];
/// Files such as `.env.example` have no values.
pub const TEMPLATE_ENDINGS: &[&str] = &[".example", ".sample", ".template"];
/// Private keys, and the access files of raftgrid.
pub const CREDENTIAL_CONTENTS: &[&str] = &["PRIVATE KEY-----", "\"rgu_", "\"rgj_", "\"rgn_"];
/// Only files up to this size are searched for these.
pub const CREDENTIAL_BYTES_MAX: u64 = 32 * 1024;
