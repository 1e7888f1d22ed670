//! Reads the keys from a file, or downloads them.

use std::error::Error;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Url};

use crate::error::KeysError;
use crate::keys::Keys;
use crate::limits::{DOWNLOAD_TIMEOUT, JWKS_BYTES_MAX};

/// The location of a provider's JWKS. Each error is one line with the reason.
#[derive(Clone, Debug)]
pub struct KeySource(Location);

#[derive(Clone, Debug)]
enum Location {
    File(PathBuf),
    /// Without certificates, the authorities of the system are trusted.
    Url(Url, Vec<Certificate>),
}

impl KeySource {
    /// `location` is a URL or a path. A file must have a usable key now. A URL isn't contacted.
    pub fn new(location: &str) -> Result<Self, KeysError> {
        if !location.contains("://") {
            let source = Self(Location::File(location.into()));
            if source.load()?.count() == 0 {
                return Err(KeysError::NoKey);
            }
            return Ok(source);
        }
        let url = Url::parse(location).map_err(|error| KeysError::NotUrl(error.to_string()))?;
        if url.scheme() == "https" || (url.scheme() == "http" && is_loopback(&url)) {
            return Ok(Self(Location::Url(url, Vec::new())));
        }
        Err(KeysError::Insecure)
    }

    /// Trusts only the certificate authorities in a PEM file.
    pub fn with_authorities(self, file: &Path) -> Result<Self, KeysError> {
        let url = match self.0 {
            Location::Url(url, _) if url.scheme() == "https" => url,
            _ => return Err(KeysError::NotHttps),
        };
        let pem = std::fs::read(file).map_err(unreadable)?;
        let authorities = Certificate::from_pem_bundle(&pem).map_err(unreadable)?;
        if authorities.is_empty() {
            return Err(KeysError::NoAuthority);
        }
        // This parses the certificates.
        client(&url, &authorities).map_err(unreadable)?;
        Ok(Self(Location::Url(url, authorities)))
    }

    pub(crate) fn is_file(&self) -> bool {
        matches!(self.0, Location::File(_))
    }

    /// Blocks until it has the keys.
    pub(crate) fn load(&self) -> Result<Keys, KeysError> {
        let jwks = match &self.0 {
            Location::File(path) => read(path).map_err(unreadable)?,
            Location::Url(url, authorities) => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let runtime = runtime.map_err(unreadable)?;
                runtime
                    .block_on(download(url, authorities))
                    .map_err(|error| unreadable(error.without_url()))?
            }
        };
        if jwks.len() > JWKS_BYTES_MAX {
            return Err(KeysError::TooLarge);
        }
        Keys::parse(&jwks)
    }
}

/// Stops soon after `JWKS_BYTES_MAX`.
fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(JWKS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Stops soon after `JWKS_BYTES_MAX`.
async fn download(url: &Url, authorities: &[Certificate]) -> reqwest::Result<Vec<u8>> {
    let mut response =
        client(url, authorities)?.get(url.clone()).send().await?.error_for_status()?;
    let mut bytes = Vec::new();
    while bytes.len() <= JWKS_BYTES_MAX {
        let Some(chunk) = response.chunk().await? else { break };
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

fn client(url: &Url, authorities: &[Certificate]) -> reqwest::Result<Client> {
    // Fails if a provider is already installed.
    #[expect(deprecated, reason = "Cargo.toml says why we use ring")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let is_https = url.scheme() == "https";
    // Neither a redirect nor a proxy may take the request onto the network without TLS.
    let redirects = if is_https { Policy::default() } else { Policy::none() };
    let mut builder = Client::builder()
        .user_agent("raftgrid")
        .timeout(DOWNLOAD_TIMEOUT)
        .https_only(is_https)
        .redirect(redirects);
    if is_loopback(url) {
        builder = builder.no_proxy();
    }
    // Plain HTTP must also work on a system without authorities.
    if !is_https || !authorities.is_empty() {
        builder = builder.tls_certs_only(authorities.iter().cloned());
    }
    builder.build()
}

fn is_loopback(url: &Url) -> bool {
    url.host_str().is_some_and(raftgrid_base::is_loopback_host)
}

fn unreadable(error: impl Error) -> KeysError {
    KeysError::Unreadable(describe(&error))
}

/// Returns an error with its causes.
fn describe(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", describe(cause)),
        None => error.to_string(),
    }
}
