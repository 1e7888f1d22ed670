"""Generated from crates/pure/proto/src/packing_rules.rs by generate.sh."""

BUNDLE_BYTES_MAX = 64 * 1024 * 1024
"""Bytes of a bundle: a script and its folder, as tar."""

BUNDLE_FILES_MAX = 10_000
"""Files in a bundle."""

GENERATED_FOLDERS = [
    "__pycache__",
    ".git",
    ".venv",
    ".pytest_cache",
    ".mypy_cache",
    ".ipynb_checkpoints",
    ".raftgrid-dev",
    ".demo",
]
"""Folders that are never packed, because programs generate them."""

IGNORE_FILE = ".raftgridignore"
"""Names what isn't packed, in the format of `.gitignore`."""

CREDENTIAL_NAMES = [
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
]
"""Names of files and folders that usually hold credentials."""

CREDENTIAL_ENDINGS = [".env", ".key", ".p12", ".pfx"]
"""Endings of such names."""

TEMPLATE_ENDINGS = [".example", ".sample", ".template"]
"""Files such as `.env.example` have no values."""

CREDENTIAL_CONTENTS = ["PRIVATE KEY-----", "\"rgu_", "\"rgj_", "\"rgn_"]
"""Private keys, and the access files of raftgrid."""

CREDENTIAL_BYTES_MAX = 32 * 1024
"""Only files up to this size are searched for these."""
