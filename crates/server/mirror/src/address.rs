//! The address of a mirror: `s3://BUCKET[/PREFIX]` or `file:///DIR`, and the endpoint of an
//! S3-compatible store.

use std::path::PathBuf;
use std::str::FromStr;

/// Destination of the copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A bucket.
    S3 {
        bucket: String,
        /// Folder in the bucket; empty for the whole bucket. No part is empty, `.` or `..`.
        prefix: Vec<String>,
    },
    /// An existing directory.
    Directory(PathBuf),
}

/// Why an address is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// It has neither of the two forms.
    #[error("expected s3://BUCKET/PREFIX or file:///DIRECTORY")]
    Form,
    /// The name isn't a valid bucket name.
    #[error("a bucket's name has 3 to 63 lower-case letters, digits, `.` and `-`")]
    Bucket,
    /// A part of the prefix is empty, `.` or `..`, or contains an invalid character.
    #[error(
        "each part of the prefix needs letters, digits, `.`, `_`, `-` or `=`, and must not be \
         `.` or `..`"
    )]
    Prefix,
    /// The path is relative, so it would depend on where the program was started.
    #[error("the path of a directory must be absolute, for example file:///srv/mirror")]
    Relative,
    /// Data and signatures would cross the network without encryption.
    #[error("http:// sends all data without encryption; use https://, or --insecure to allow it")]
    Plain,
    /// The endpoint isn't a valid URL.
    #[error("an endpoint is http://HOST[:PORT] or https://HOST[:PORT], without a user")]
    Endpoint,
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Some(path) = text.strip_prefix("file://") {
            if !path.starts_with('/') || path.contains('\0') {
                return Err(AddressError::Relative);
            }
            return Ok(Self::Directory(PathBuf::from(path)));
        }
        let rest = text.strip_prefix("s3://").ok_or(AddressError::Form)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let of_bucket =
            |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '-');
        if !(3..=63).contains(&bucket.len()) || !bucket.chars().all(of_bucket) {
            return Err(AddressError::Bucket);
        }
        let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
        let parts: Vec<String> =
            prefix.split('/').filter(|_| !prefix.is_empty()).map(str::to_owned).collect();
        let of_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '=');
        if parts
            .iter()
            .any(|part| matches!(part.as_str(), "" | "." | "..") || !part.chars().all(of_part))
        {
            return Err(AddressError::Prefix);
        }
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix: parts })
    }
}

/// Checks the URL of an S3-compatible store. `insecure` allows http:// to other hosts than the
/// loopback.
pub fn check_endpoint(endpoint: &str, insecure: bool) -> Result<(), AddressError> {
    let (plain, rest) = match (endpoint.strip_prefix("http://"), endpoint.strip_prefix("https://"))
    {
        (Some(rest), _) => (true, rest),
        (_, Some(rest)) => (false, rest),
        (None, None) => return Err(AddressError::Endpoint),
    };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        Some((_, _)) if !authority.ends_with(']') => return Err(AddressError::Endpoint),
        _ => authority,
    };
    if host.is_empty() || host.contains('@') {
        return Err(AddressError::Endpoint);
    }
    if plain && !raftgrid_base::is_loopback_host(host) && !insecure {
        return Err(AddressError::Plain);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_bucket_with_a_prefix_or_an_absolute_directory() {
        let s3 = |bucket: &str, prefix: &[&str]| Address::S3 {
            bucket: bucket.to_owned(),
            prefix: prefix.iter().map(|part| (*part).to_owned()).collect(),
        };
        assert_eq!("s3://models".parse(), Ok(s3("models", &[])));
        assert_eq!("s3://models/".parse(), Ok(s3("models", &[])));
        assert_eq!(
            "s3://my.models-2/raft/grid=1/".parse(),
            Ok(s3("my.models-2", &["raft", "grid=1"]))
        );
        assert_eq!(
            "file:///srv/mirror".parse(),
            Ok(Address::Directory(PathBuf::from("/srv/mirror")))
        );
        for (bad, error) in [
            ("/srv/mirror", AddressError::Form),
            ("gs://models", AddressError::Form),
            ("file://srv/mirror", AddressError::Relative),
            ("file://", AddressError::Relative),
            ("s3://", AddressError::Bucket),
            ("s3://user:secret@models", AddressError::Bucket),
            ("s3://Models/x", AddressError::Bucket),
            ("s3://models//x", AddressError::Prefix),
            ("s3://models/a/../b", AddressError::Prefix),
            ("s3://models/.", AddressError::Prefix),
            ("s3://models/a?b", AddressError::Prefix),
        ] {
            assert_eq!(bad.parse::<Address>(), Err(error), "{bad}");
        }
    }

    #[test]
    fn an_unencrypted_endpoint_needs_the_loopback_or_insecure() {
        for good in [
            "https://s3.example.com",
            "http://127.0.0.1:9000",
            "http://[::1]:9000/",
            "http://localhost",
        ] {
            assert_eq!(check_endpoint(good, false), Ok(()), "{good}");
        }
        for plain in
            ["http://s3.example.com", "http://10.0.0.7:9000", "http://127.0.0.1.example.com"]
        {
            assert_eq!(check_endpoint(plain, false), Err(AddressError::Plain), "{plain}");
            assert_eq!(check_endpoint(plain, true), Ok(()), "{plain}");
        }
        for bad in [
            "s3.example.com",
            "https://",
            "https://user:secret@s3.example.com",
            "https://a:b",
            "ftp://a",
        ] {
            assert_eq!(check_endpoint(bad, true), Err(AddressError::Endpoint), "{bad}");
        }
    }
}
