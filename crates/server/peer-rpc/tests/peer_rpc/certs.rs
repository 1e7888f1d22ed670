//! Certificates for the tests.

use std::path::Path;
use std::sync::Arc;

use raftgrid_raft_driver::NodeId;
use raftgrid_rpc::tls::{Tls, TlsFiles, node_name};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use time::{Duration, OffsetDateTime};

use crate::ground::logger;

/// The cluster id in all tests with certificates.
pub const CLUSTER: &str = "blue";

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new() -> Self {
        let key = KeyPair::generate().expect("random numbers");
        let mut params = CertificateParams::new(Vec::<String>::new()).expect("no names");
        params.distinguished_name.push(DnType::CommonName, "the authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let pem = params.self_signed(&key).expect("it signs").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Signs a certificate for `name` that expires in `days` days. With a negative number it has
    /// expired.
    pub fn sign(&self, name: &str, days: i64) -> Pair {
        let key = KeyPair::generate().expect("random numbers");
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
        params.use_authority_key_identifier_extension = true;
        let end = OffsetDateTime::now_utc() + Duration::days(days);
        params.not_before = end - Duration::days(900);
        params.not_after = end;
        let certificate = params.signed_by(&key, &self.issuer).expect("it signs").pem();
        Pair { certificate, key: key.serialize_pem() }
    }

    pub fn member(&self, node: NodeId) -> Pair {
        self.sign(&node_name(CLUSTER, node), 300)
    }
}

/// Writes the three files into `folder`.
pub fn put(folder: &Path, pair: &Pair, authorities: &str) -> TlsFiles {
    let files = TlsFiles {
        certificate: folder.join("node.pem"),
        key: folder.join("node-key.pem"),
        authorities: folder.join("ca.pem"),
        client_authorities: None,
    };
    for (path, text) in [
        (&files.certificate, &*pair.certificate),
        (&files.key, &pair.key),
        (&files.authorities, authorities),
    ] {
        std::fs::write(path, text).expect("writable");
    }
    files
}

/// Returns what node `node` loads when it starts.
pub fn loaded(authority: &Authority, node: NodeId) -> Arc<Tls> {
    let folder = tempfile::tempdir().expect("writable");
    let files = put(folder.path(), &authority.member(node), &authority.pem);
    // The folder is deleted here. The loaded certificates stay valid.
    Tls::load(files, CLUSTER, node, logger()).expect("they go together")
}
