//! The keys of `NodeService.Pin`.

/// Begins the key of an image, before its name. The value is the name with a digest.
pub const IMAGE: &str = "image ";
/// Begins the key of requirements, before their SHA-256. The value lists all packages with their
/// versions, or is `sha256:` and the digest of a uv.lock.
pub const PACKAGES: &str = "packages ";
