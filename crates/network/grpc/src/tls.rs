//! TLS: mutual between replicas. Clients may have a certificate of another authority, or none.
//!
//! This module defines a node's name in certificates, loads the files and reloads them when they
//! change, and creates gRPC credentials from them. Files are checked before they are used
//! (`certificate`), so a half-written file never replaces a working one. `transport` uses it for
//! outgoing connections, `controld` for the port. What a peer may do is decided elsewhere.

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use grpcio::{
    CertificateRequestType, ChannelBuilder, ChannelCredentialsBuilder, RpcContext,
    ServerCredentials, ServerCredentialsBuilder, ServerCredentialsFetcher,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use slog::{Logger, info, warn};

pub use crate::certificate::{CertificateError, TlsFile};
use crate::certificate::{CertificateInfo, certificates, check, check_authorities};

/// Shortest interval between checks of the files. They are checked when a connection is made.
pub const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A certificate that expires sooner causes a warning when it is loaded.
pub const EXPIRY_WARNING_DAYS: u64 = 30;
/// Largest file in bytes, which is enough for hundreds of authorities.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The auth property in which gRPC returns the DNS names of a verified certificate.
const DNS_NAME_PROPERTY: &str = "peer_dns";
/// The auth property with that certificate itself, as PEM.
const CERTIFICATE_PROPERTY: &str = "x509_pem_cert";

/// Returns the DNS name of a replica's certificate. It contains the name of the cluster, not its
/// id: the name exists before the cluster is bootstrapped and survives a recovery or restore under
/// another id.
pub fn node_name(cluster_name: &str, node_id: u64) -> String {
    format!("node-{node_id}.{cluster_name}")
}

/// Returns the DNS name that the certificates of all replicas have for clients. So a client needs
/// no list of host names, and a replica can move.
pub fn api_name(cluster_name: &str) -> String {
    format!("api.{cluster_name}")
}

/// What a client knows about a cluster to verify its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trust {
    cluster_name: String,
    authorities: String,
}

/// Why a client can't trust a cluster.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("{0:?} can't be the name of a cluster with certificates")]
    ClusterName(String),
    #[error("the authority contains a zero byte, so it is not PEM")]
    ZeroByte,
    #[error("failed to use the authority: {0}")]
    Authority(CertificateError),
}

impl Trust {
    /// `authorities` is PEM.
    pub fn new(cluster_name: &str, authorities: &str) -> Result<Self, TrustError> {
        if !can_be_certified(cluster_name) {
            return Err(TrustError::ClusterName(cluster_name.to_owned()));
        }
        if authorities.contains('\0') {
            return Err(TrustError::ZeroByte);
        }
        certificates(authorities.as_bytes()).map_err(TrustError::Authority)?;
        Ok(Self { cluster_name: cluster_name.to_owned(), authorities: authorities.to_owned() })
    }

    pub fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    /// Returns PEM.
    pub fn authorities(&self) -> &str {
        &self.authorities
    }

    /// Makes a channel accept only this cluster's certificates.
    pub fn secured(&self, options: ChannelBuilder) -> ChannelBuilder {
        let credentials = ChannelCredentialsBuilder::new()
            .root_cert(self.authorities.clone().into_bytes())
            .build();
        options.set_credentials(credentials).override_ssl_target(api_name(&self.cluster_name))
    }
}

/// Whether a cluster's name can be part of a DNS name: 1 to 63 letters, digits, hyphens and
/// underscores, with a letter or digit at both ends.
pub fn can_be_certified(cluster_name: &str) -> bool {
    let bytes = cluster_name.as_bytes();
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let ends = [bytes.first(), bytes.last()];
    bytes.len() <= 63
        && bytes.iter().all(plain)
        && ends.iter().all(|end| end.is_some_and(u8::is_ascii_alphanumeric))
}

/// Paths of a replica's certificate, key and authorities, all in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Certificate chain, leaf first.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Trusted authorities; several while one replaces another.
    pub authorities: PathBuf,
    /// Authorities that sign the certificates of clients. They have no say on the Raft port.
    /// `None`: clients are not asked for a certificate.
    pub client_authorities: Option<PathBuf>,
}

impl TlsFiles {
    pub fn path(&self, file: TlsFile) -> &Path {
        match file {
            TlsFile::Certificate => &self.certificate,
            TlsFile::Key => &self.key,
            TlsFile::Authorities => &self.authorities,
            TlsFile::ClientAuthorities => {
                self.client_authorities.as_deref().unwrap_or(Path::new(""))
            }
        }
    }
}

/// A file can't be used. A retry helps only after the file has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to use {}: {cause}", path.display())]
pub struct TlsError {
    pub file: TlsFile,
    pub path: PathBuf,
    pub cause: CertificateError,
}

/// Content of the files.
#[derive(Clone, PartialEq, Eq)]
struct Pem {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Vec<u8>,
    client_authorities: Option<Vec<u8>>,
}

impl Pem {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let read = |file| {
            let path = files.path(file);
            let failed = |cause| TlsError { file, path: path.to_owned(), cause };
            read_small(path)
                .map_err(|error| failed(CertificateError::Unreadable(error.to_string())))
        };
        Ok(Self {
            certificate: read(TlsFile::Certificate)?,
            key: read(TlsFile::Key)?,
            authorities: read(TlsFile::Authorities)?,
            client_authorities: files
                .client_authorities
                .as_ref()
                .map(|_| read(TlsFile::ClientAuthorities))
                .transpose()?,
        })
    }
}

fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    let length = std::fs::metadata(path)?.len();
    if length > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it has {length} bytes, more than {FILE_BYTES_MAX}")));
    }
    let bytes = std::fs::read(path)?;
    // gRPC handles them as C strings.
    match bytes.contains(&0) {
        true => Err(io::Error::other("it contains a zero byte, so it is not PEM")),
        false => Ok(bytes),
    }
}

/// The certificate in use. It contains a private key, so never print it.
struct ActiveCertificate {
    pem: Pem,
    checked: CertificateInfo,
    /// Increases with every change.
    generation: u64,
}

struct State {
    active: Arc<ActiveCertificate>,
    checked_at: Instant,
    /// Why the current files aren't used. Logged once.
    refused: Option<TlsError>,
}

/// A replica's certificate, key and authorities, which follow their files.
pub struct Tls {
    files: TlsFiles,
    cluster_name: String,
    /// The names that the certificate must have.
    names: Vec<String>,
    state: Mutex<State>,
    logger: Logger,
}

impl fmt::Debug for Tls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Tls").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Tls {
    /// Loads the files. The certificate must be valid now, belong to this node of this cluster and
    /// be signed by one of the authorities.
    pub fn load(
        files: TlsFiles,
        cluster_name: &str,
        node_id: u64,
        logger: Logger,
    ) -> Result<Arc<Self>, TlsError> {
        Self::load_for(files, cluster_name, vec![node_name(cluster_name, node_id)], logger)
    }

    /// Like `load`, but the certificate must also have `api_name`, because it serves clients, too.
    pub fn load_for_clients(
        files: TlsFiles,
        cluster_name: &str,
        node_id: u64,
        logger: Logger,
    ) -> Result<Arc<Self>, TlsError> {
        Self::load_for(
            files,
            cluster_name,
            vec![node_name(cluster_name, node_id), api_name(cluster_name)],
            logger,
        )
    }

    fn load_for(
        files: TlsFiles,
        cluster_name: &str,
        names: Vec<String>,
        logger: Logger,
    ) -> Result<Arc<Self>, TlsError> {
        let pem = Pem::read(&files)?;
        let checked = checked(&files, &pem, &names)?;
        info!(
            logger,
            "certificate loaded";
            "names" => checked.names.join(","),
            "days_left" => checked.days_left()
        );
        warn_if_short(&logger, &checked);
        let active = Arc::new(ActiveCertificate { pem, checked, generation: 1 });
        let state = Mutex::new(State { active, checked_at: Instant::now(), refused: None });
        Ok(Arc::new(Self { files, cluster_name: cluster_name.to_owned(), names, state, logger }))
    }

    /// Returns the name that the certificate of `node_id` must have.
    pub fn name_of(&self, node_id: u64) -> String {
        node_name(&self.cluster_name, node_id)
    }

    /// Increases when changed files are loaded. Connections made earlier still use the previous
    /// certificate.
    pub fn generation(&self) -> u64 {
        self.current().generation
    }

    /// Seconds until the certificate expires; 0 if it has expired.
    pub fn left_s(&self) -> u64 {
        self.current().checked.left_s()
    }

    /// Whether the files have changed and can't be used. A restart would then fail.
    pub fn refuses_files(&self) -> bool {
        drop(self.current());
        self.state.lock().refused.is_some()
    }

    /// Returns `options` for a connection to the node `to`, which must prove its identity.
    pub(crate) fn secured(&self, options: ChannelBuilder, to: u64) -> ChannelBuilder {
        let current = self.current();
        let pem = current.pem.clone();
        let credentials = ChannelCredentialsBuilder::new()
            .root_cert(pem.authorities)
            .cert(pem.certificate, pem.key)
            .build();
        options.set_credentials(credentials).override_ssl_target(self.name_of(to))
    }

    /// Returns what a client needs to verify this replica now.
    pub fn trust(&self) -> Trust {
        let authorities = String::from_utf8_lossy(&self.current().pem.authorities).into_owned();
        Trust { cluster_name: self.cluster_name.clone(), authorities }
    }

    /// Returns the certificate chain and its private key as PEM, for a port that gRPC doesn't
    /// serve.
    pub fn certificate_and_key(&self) -> (Vec<u8>, Vec<u8>) {
        let pem = &self.current().pem;
        (pem.certificate.clone(), pem.key.clone())
    }

    /// Returns the authorities of clients as PEM, for a port that gRPC doesn't serve.
    pub fn client_authorities(&self) -> Option<Vec<u8>> {
        self.current().pem.client_authorities.clone()
    }

    pub fn server(self: &Arc<Self>, callers: Callers) -> ServerCredentials {
        let kind = match (callers, &self.files.client_authorities) {
            (Callers::Replicas, _) => {
                CertificateRequestType::RequestAndRequireClientCertificateAndVerify
            }
            (Callers::Clients, Some(_)) => {
                CertificateRequestType::RequestClientCertificateAndVerify
            }
            (Callers::Clients, None) => CertificateRequestType::DontRequestClientCertificate,
        };
        let fetcher = Fetcher { tls: self.clone(), callers, kind, known_generation: Mutex::new(0) };
        ServerCredentials::with_fetcher(Box::new(fetcher), kind)
    }

    fn current(&self) -> Arc<ActiveCertificate> {
        let mut state = self.state.lock();
        if state.checked_at.elapsed() >= LOOK_EVERY {
            state.checked_at = Instant::now();
            self.reload(&mut state);
        }
        state.active.clone()
    }

    /// Loads the files if they have changed and can be used.
    fn reload(&self, state: &mut State) {
        let read = Pem::read(&self.files).and_then(|pem| {
            if pem == state.active.pem {
                return Ok(None);
            }
            let checked = checked(&self.files, &pem, &self.names)?;
            Ok(Some((pem, checked)))
        });
        match read {
            Ok(None) => state.refused = None,
            Ok(Some((pem, checked))) => {
                let days_left = checked.days_left();
                info!(
                    self.logger,
                    "certificate replaced";
                    "names" => checked.names.join(","),
                    "days_left" => days_left
                );
                warn_if_short(&self.logger, &checked);
                let generation = state.active.generation + 1;
                state.active = Arc::new(ActiveCertificate { pem, checked, generation });
                state.refused = None;
            }
            Err(error) => {
                if state.refused.as_ref() != Some(&error) {
                    warn!(
                        self.logger,
                        "certificate not replaced, still using the previous one";
                        "reason" => %error
                    );
                    state.refused = Some(error);
                }
            }
        }
    }
}

fn checked(files: &TlsFiles, pem: &Pem, names: &[String]) -> Result<CertificateInfo, TlsError> {
    let failed = |(file, cause)| TlsError { file, path: files.path(file).to_owned(), cause };
    if let Some(authorities) = &pem.client_authorities {
        check_authorities(authorities)
            .map_err(|cause| failed((TlsFile::ClientAuthorities, cause)))?;
    }
    check(&pem.certificate, &pem.key, &pem.authorities, names).map_err(failed)
}

fn warn_if_short(logger: &Logger, checked: &CertificateInfo) {
    if checked.days_left() < EXPIRY_WARNING_DAYS {
        warn!(logger, "certificate expires soon, replace it"; "days_left" => checked.days_left());
    }
}

/// Who connects to a port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    Replicas,
    Clients,
}

/// gRPC asks it for credentials for every incoming connection.
struct Fetcher {
    tls: Arc<Tls>,
    callers: Callers,
    kind: CertificateRequestType,
    /// Generation of the credentials that gRPC has.
    known_generation: Mutex<u64>,
}

impl ServerCredentialsFetcher for Fetcher {
    fn fetch(&self) -> Result<Option<ServerCredentialsBuilder>, Box<dyn StdError>> {
        let current = self.tls.current();
        let mut known_generation = self.known_generation.lock();
        if *known_generation == current.generation {
            return Ok(None);
        }
        *known_generation = current.generation;
        let pem = current.pem.clone();
        let roots = pem
            .client_authorities
            .filter(|_| self.callers == Callers::Clients)
            .unwrap_or(pem.authorities);
        Ok(Some(
            ServerCredentialsBuilder::new()
                .root_cert(roots, self.kind)
                .add_cert(pem.certificate, pem.key),
        ))
    }
}

/// Checks PEM data in the same way as `Tls::load`. Fails if they can't be used with `name`.
pub fn verify(
    certificate: &str,
    key: &str,
    authorities: &str,
    name: &str,
) -> Result<(), CertificateError> {
    let checked =
        check(certificate.as_bytes(), key.as_bytes(), authorities.as_bytes(), &[name.to_owned()]);
    checked.map(|_| ()).map_err(|(_, cause)| cause)
}

/// Returns the DNS names in the caller's certificate, or none without TLS.
pub fn proved_names(ctx: &RpcContext<'_>) -> Vec<String> {
    let Some(context) = ctx.auth_context().filter(|context| context.peer_is_authenticated()) else {
        return Vec::new();
    };
    let names = context.into_iter().filter(|property| property.name() == DNS_NAME_PROPERTY);
    names.filter_map(|property| property.value_str().ok().map(str::to_owned)).collect()
}

/// The SHA-256 of a client's certificate. The cluster stores it like that of a token, so no
/// authority and no name in a certificate can choose a user. A certificate is not ASCII, so nobody
/// can send it as a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub fn of_der(certificate: &[u8]) -> Self {
        Self(Sha256::digest(certificate).into())
    }

    /// Takes the first certificate of a chain. Fails if there is none.
    pub fn of_pem(chain: &[u8]) -> Result<Self, CertificateError> {
        Ok(Self::of_der(&certificates(chain)?[0]))
    }

    /// Returns `None` unless the handshake has proved that the caller has the key of a valid
    /// certificate.
    pub fn of_caller(ctx: &RpcContext<'_>) -> Option<Self> {
        let context = ctx.auth_context()?;
        let property =
            context.into_iter().find(|property| property.name() == CERTIFICATE_PROPERTY)?;
        Self::of_pem(property.value()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_certificate_is_named_in_words() {
        let cause = Trust::new("a", "-----BEGIN CERTIFICATE-----\nAAAA")
            .expect_err("it has no end")
            .to_string();
        assert!(cause.ends_with("so it is incomplete"), "{cause}");
    }

    #[test]
    fn a_cluster_s_name_must_fit_into_a_certificate() {
        for good in ["raftgrid", "Blue-2", "a", "dev-e448c3b24be7453b", "a_b"] {
            assert!(can_be_certified(good), "{good}");
        }
        for bad in ["", "-a", "a-", "a b", "a.b", "*", "ä", &"a".repeat(64)] {
            assert!(!can_be_certified(bad), "{bad}");
        }
    }
}
