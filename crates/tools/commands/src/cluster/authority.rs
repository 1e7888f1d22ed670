//! The certificate authority of one cluster. It signs the certificates of the replicas.

use raftgrid_rpc::tls::{api_name, node_name, verify};
use raftgrid_terminal::failure::{Failure, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

/// Files of the authority.
pub(crate) const CA: &str = "ca.pem";
pub(crate) const CA_KEY: &str = "ca-key.pem";
/// How long an authority is valid. No certificate is valid for longer.
pub(crate) const DAYS_MAX: u32 = 3_650;
/// How much the clocks of the machines may differ.
const CLOCK_SLACK: Duration = Duration::hours(1);

pub(crate) fn certificate_file(replica: u64) -> String {
    format!("node-{replica}.pem")
}

pub(crate) fn key_file(replica: u64) -> String {
    format!("node-{replica}-key.pem")
}

pub(crate) struct Authority {
    cluster_name: String,
    /// PEM.
    pub(crate) certificate: String,
    /// PEM.
    pub(crate) key: String,
}

/// A certificate and its key, as PEM.
pub(crate) struct Signed {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl Authority {
    pub(crate) fn new(cluster_name: &str, certificate: &str, key: &str) -> Self {
        Self {
            cluster_name: cluster_name.to_owned(),
            certificate: certificate.to_owned(),
            key: key.to_owned(),
        }
    }

    pub(crate) fn generate(cluster_name: &str) -> Result<Self> {
        let key = KeyPair::generate().map_err(not_made)?;
        let certificate = authority_params(cluster_name)?.self_signed(&key).map_err(not_made)?;
        Ok(Self::new(cluster_name, &certificate.pem(), &key.serialize_pem()))
    }

    /// Makes a certificate for both ends of a connection, and checks it as controld does. `hosts`
    /// are further DNS names and IP addresses.
    pub(crate) fn sign(&self, replica: u64, hosts: &[String], days: u32) -> Result<Signed> {
        let name = node_name(&self.cluster_name, replica);
        let names = [&[name.clone(), api_name(&self.cluster_name)], hosts].concat();
        let mut params = valid_for(days, &name, names)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(not_made)?;
        let certificate = params.signed_by(&key, &self.issuer()?).map_err(not_made)?.pem();
        let signed = Signed { certificate, key: key.serialize_pem() };
        verify(&signed.certificate, &signed.key, &self.certificate, &name).map_err(|cause| {
            Failure::new(
                format!("the authority in --dir does not fit the certificate for {name}: {cause}"),
                "the --cluster-name that the authority was made for, or another --dir",
            )
        })?;
        Ok(signed)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>> {
        let key = KeyPair::from_pem(&self.key).map_err(|error| {
            Failure::new(
                format!("failed to use {CA_KEY}: {error}"),
                "a copy of it, or another --dir",
            )
        })?;
        Ok(Issuer::new(authority_params(&self.cluster_name)?, key))
    }
}

fn authority_params(cluster_name: &str) -> Result<CertificateParams> {
    let name = format!("raftgrid replicas of {cluster_name}");
    let mut params = valid_for(DAYS_MAX, &name, Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn valid_for(days: u32, common_name: &str, names: Vec<String>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names).map_err(not_made)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = OffsetDateTime::now_utc();
    params.not_before = now - CLOCK_SLACK;
    params.not_after = now + Duration::days(i64::from(days));
    Ok(params)
}

fn not_made(error: rcgen::Error) -> Failure {
    Failure::new(format!("failed to make a certificate: {error}"), "the same command again")
}
