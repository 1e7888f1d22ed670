//! HTTPS with the replica's certificate, which can be replaced at any time.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_rpc::tls::Tls;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

/// A value that is made again when the certificate changes.
pub(crate) struct PerCertificate<T> {
    tls: Arc<Tls>,
    make: Box<dyn Fn(&Tls) -> T + Send + Sync>,
    /// With the generation of its certificate.
    current: Mutex<(u64, Arc<T>)>,
}

impl<T> PerCertificate<T> {
    pub(crate) fn new(tls: Arc<Tls>, make: impl Fn(&Tls) -> T + Send + Sync + 'static) -> Self {
        let current = Mutex::new((tls.generation(), Arc::new(make(&tls))));
        Self { tls, make: Box::new(make), current }
    }

    pub(crate) fn get(&self) -> Arc<T> {
        let generation = self.tls.generation();
        let mut current = self.current.lock();
        if current.0 != generation {
            *current = (generation, Arc::new((self.make)(&self.tls)));
        }
        current.1.clone()
    }
}

pub(crate) fn acceptor(tls: &Tls) -> io::Result<TlsAcceptor> {
    let (chain, key) = tls.certificate_and_key();
    let chain = CertificateDer::pem_slice_iter(&chain)
        .collect::<Result<Vec<_>, _>>()
        .map_err(io::Error::other)?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(io::Error::other)?;
    #[expect(deprecated, reason = "Cargo.toml says why we use ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let clients = match tls.client_authorities() {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(pem) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
            verifier.allow_unauthenticated().build().map_err(io::Error::other)?
        }
    };
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_client_cert_verifier(clients).with_single_cert(chain, key))
        .map_err(io::Error::other)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
