//! Checks that a certificate, its key and the authorities match before gRPC uses them. gRPC would
//! only refuse every connection later, with a worse message. These functions depend only on their
//! arguments and the time.

use ring::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use rustls_pki_types::pem::{Error as PemError, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    /// The certificate, followed by the intermediate certificates.
    Certificate,
    /// The certificate's private key.
    Key,
    /// The trusted authorities.
    Authorities,
    /// The authorities of clients.
    ClientAuthorities,
}

/// Later than the end of any certificate. RFC 5280 uses 9999-12-31 for certificates that never
/// expire.
const NO_EXPIRY_UNIX_S: u64 = 253_402_300_799;

/// Properties of a valid certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateInfo {
    /// Its DNS names.
    pub names: Vec<String>,
    /// When the first certificate of its chain expires, in Unix seconds.
    pub expires_unix_s: u64,
}

impl CertificateInfo {
    /// Seconds until it expires; 0 if it has expired.
    pub(crate) fn left_s(&self) -> u64 {
        self.expires_unix_s.saturating_sub(UnixTime::now().as_secs())
    }

    /// Whole days until it expires.
    pub(crate) fn days_left(&self) -> u64 {
        self.left_s() / 86_400
    }
}

/// Why a PEM file can't be used. Each text follows "failed to use FILE: ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("{0}")]
    Unreadable(String),
    #[error("it is not valid PEM: {0}")]
    NotPem(String),
    #[error("it ends before END CERTIFICATE, so it is incomplete")]
    NoEnd,
    #[error("a line with BEGIN is incomplete, so it is not valid PEM")]
    BrokenBegin,
    #[error("it has no certificate (PEM, BEGIN CERTIFICATE)")]
    NoCertificate,
    #[error("it has no private key")]
    NoKey,
    #[error("it is not the key of the certificate")]
    OtherKey,
    #[error("it can't be used: {0}")]
    Unusable(Error),
    #[error("an authority cannot be used: {0}")]
    UnusableAuthority(Error),
    #[error("it expired {days} days and {hours} hours ago")]
    Expired { days: u64, hours: u64 },
    #[error("it is not valid yet; is this machine's clock right?")]
    NotValidYet,
    #[error("none of the authorities has signed it")]
    UnknownIssuer,
    #[error("it can't be used as both server and client certificate: {0}")]
    Usage(Error),
    #[error("this replica is {name}, and the certificate is for {has}")]
    OtherName { name: String, has: String },
}

/// The file with the error, and the reason.
pub(crate) type FileError = (TlsFile, CertificateError);

/// Checks PEM data. The certificate must have all names in `required`.
pub(crate) fn check(
    certificate: &[u8],
    key: &[u8],
    authorities: &[u8],
    required: &[String],
) -> Result<CertificateInfo, FileError> {
    let anchors = check_authorities(authorities).map_err(|cause| (TlsFile::Authorities, cause))?;
    let certificate_error = |cause| (TlsFile::Certificate, cause);
    let chain = certificates(certificate).map_err(certificate_error)?;
    let (leaf, intermediates) = chain.split_first().expect("there is at least one");
    let leaf = EndEntityCert::try_from(leaf)
        .map_err(|error| certificate_error(CertificateError::Unusable(error)))?;
    let key =
        PrivateKeyDer::from_pem_slice(key).map_err(|_| (TlsFile::Key, CertificateError::NoKey))?;
    if !key_matches(&key, &leaf) {
        return Err((TlsFile::Key, CertificateError::OtherKey));
    }
    let now = UnixTime::now();
    // Replicas use the certificate both as server and as client.
    for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
        verify(&leaf, &anchors, intermediates, now, usage)
            .map_err(|error| certificate_error(error.into()))?;
    }
    let names: Vec<String> = leaf.valid_dns_names().map(str::to_owned).collect();
    if let Some(name) =
        required.iter().find(|name| !names.iter().any(|own| own.eq_ignore_ascii_case(name)))
    {
        let has = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
        return Err(certificate_error(CertificateError::OtherName { name: name.clone(), has }));
    }
    Ok(CertificateInfo { names, expires_unix_s: expires(&leaf, &anchors, intermediates) })
}

pub(crate) fn check_authorities(pem: &[u8]) -> Result<Vec<TrustAnchor<'static>>, CertificateError> {
    let anchors = certificates(pem)?.iter().map(anchor).collect::<Result<Vec<_>, _>>();
    anchors.map_err(CertificateError::UnusableAuthority)
}

/// Returns at least one certificate.
pub(crate) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|error| match error {
        // The library's own texts for these have lists of bytes.
        PemError::MissingSectionEnd { .. } => CertificateError::NoEnd,
        PemError::IllegalSectionStart { .. } => CertificateError::BrokenBegin,
        other => CertificateError::NotPem(other.to_string()),
    })?;
    if found.is_empty() {
        return Err(CertificateError::NoCertificate);
    }
    Ok(found)
}

fn anchor(der: &CertificateDer<'_>) -> Result<TrustAnchor<'static>, Error> {
    webpki::anchor_from_trusted_cert(der).map(|anchor| anchor.to_owned())
}

fn verify(
    leaf: &EndEntityCert<'_>,
    anchors: &[TrustAnchor<'_>],
    intermediates: &[CertificateDer<'_>],
    at: UnixTime,
    usage: KeyUsage,
) -> Result<(), Error> {
    leaf.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        anchors,
        intermediates,
        at,
        usage,
        None,
        None,
    )
    .map(|_| ())
}

/// Returns when the first certificate of the chain expires.
fn expires(
    leaf: &EndEntityCert<'_>,
    anchors: &[TrustAnchor<'_>],
    intermediates: &[CertificateDer<'_>],
) -> u64 {
    let at = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NO_EXPIRY_UNIX_S));
    match verify(leaf, anchors, intermediates, at, KeyUsage::server_auth()) {
        Err(Error::CertExpired { not_after, .. }) => not_after.as_secs(),
        _ => NO_EXPIRY_UNIX_S,
    }
}

impl From<Error> for CertificateError {
    fn from(error: Error) -> Self {
        match error {
            Error::CertExpired { not_after, .. } => {
                let ago = UnixTime::now().as_secs().saturating_sub(not_after.as_secs());
                Self::Expired { days: ago / 86_400, hours: ago % 86_400 / 3_600 }
            }
            Error::CertNotValidYet { .. } => Self::NotValidYet,
            Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => Self::UnknownIssuer,
            other => Self::Usage(other),
        }
    }
}

/// Returns false only if the key certainly doesn't match. Keys in formats that aren't parsed here
/// are left to gRPC.
fn key_matches(key: &PrivateKeyDer<'_>, leaf: &EndEntityCert<'_>) -> bool {
    let public = match key {
        PrivateKeyDer::Pkcs8(key) => pkcs8_public(key.secret_pkcs8_der()),
        PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der())
            .ok()
            .map(|pair| pair.public_key().as_ref().to_vec()),
        _ => None,
    };
    // The subject public key info ends with the bits of the public key.
    public.is_none_or(|public| leaf.subject_public_key_info().as_ref().ends_with(&public))
}

fn pkcs8_public(der: &[u8]) -> Option<Vec<u8>> {
    use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING};
    let random = ring::rand::SystemRandom::new();
    for curve in [&ECDSA_P256_SHA256_ASN1_SIGNING, &ECDSA_P384_SHA384_ASN1_SIGNING] {
        if let Ok(pair) = EcdsaKeyPair::from_pkcs8(curve, der, &random) {
            return Some(pair.public_key().as_ref().to_vec());
        }
    }
    if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
        return Some(pair.public_key().as_ref().to_vec());
    }
    RsaKeyPair::from_pkcs8(der).ok().map(|pair| pair.public_key().as_ref().to_vec())
}
