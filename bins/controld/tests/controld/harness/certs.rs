//! Certificates for the harness's replicas, created by `gridctl cluster certs`, and connections to
//! Raft ports with the certificate that a test chooses.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use raftgrid_proto::v1::{ForwardRequest, PeerHello};
use raftgrid_rpc::grpcio::{
    CallOption, Channel, ChannelBuilder, ChannelCredentialsBuilder, Client, Environment, RpcStatus,
    RpcStatusCode,
};
use raftgrid_rpc::methods::PEER_FORWARD;
use raftgrid_rpc::tls::{TlsFiles, Trust, api_name, node_name};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use time::{Duration, OffsetDateTime};

use super::{Cluster, WAIT_TIMEOUT, program};

/// Name of the harness's clusters.
pub const CLUSTER: &str = "test";

/// Creates certificates for these nodes in `dir`.
pub fn create(dir: &Path, nodes: &str) {
    let output = Command::new(program("gridctl"))
        .args(["cluster", "certs", "--nodes", nodes, "--cluster-name", CLUSTER, "--dir"])
        .arg(dir)
        .stdin(Stdio::null())
        .output()
        .expect("gridctl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Creates a new authority in `dir`, as a company's own would be. It signs certificates for the
/// nodes 1 to `count` that also serve clients. Returns what these clients must trust.
pub fn create_for_clients(dir: &Path, count: u64) -> Trust {
    let params = |names: Vec<String>, common_name: String| {
        let mut params = CertificateParams::new(names).expect("they are DNS names");
        params.distinguished_name.push(DnType::CommonName, common_name);
        let now = OffsetDateTime::now_utc();
        params.not_before = now - Duration::days(1);
        params.not_after = now + Duration::days(90);
        params
    };
    let new_key = || KeyPair::generate().expect("the kernel has random numbers");
    let mut authority = params(Vec::new(), "authority".to_owned());
    let key = new_key();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authorities = authority.self_signed(&key).expect("it signs").pem();
    let issuer = Issuer::new(authority, key);
    std::fs::create_dir_all(dir).expect("writable");
    for node in 1..=count {
        let name = node_name(CLUSTER, node);
        let key = new_key();
        let files = files(dir, node);
        let certificate =
            params(vec![name.clone(), api_name(CLUSTER)], name).signed_by(&key, &issuer);
        std::fs::write(files.certificate, certificate.expect("it signs").pem()).expect("writable");
        std::fs::write(files.key, key.serialize_pem()).expect("writable");
        std::fs::write(files.authorities, &authorities).expect("writable");
    }
    Trust::new(CLUSTER, &authorities).expect("it is PEM")
}

/// Creates an authority for clients in `dir`, and a certificate of it with each of these names.
/// Returns the files of these certificates.
pub fn create_clients<const N: usize>(dir: &Path, names: [&str; N]) -> [TlsFiles; N] {
    let new_key = || KeyPair::generate().expect("the kernel has random numbers");
    let mut authority = CertificateParams::default();
    let key = new_key();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::create_dir_all(dir).expect("writable");
    std::fs::write(files(dir, 0).authorities, authority.self_signed(&key).expect("it signs").pem())
        .expect("writable");
    let issuer = Issuer::new(authority, key);
    std::array::from_fn(|at| {
        let key = new_key();
        let files = files(dir, at as u64);
        let mut params = CertificateParams::new([names[at].to_owned()]).expect("it is a DNS name");
        params.distinguished_name.push(DnType::CommonName, names[at]);
        std::fs::write(
            &files.certificate,
            params.signed_by(&key, &issuer).expect("it signs").pem(),
        )
        .expect("writable");
        std::fs::write(&files.key, key.serialize_pem()).expect("writable");
        files
    })
}

/// Returns the files of one node in `dir`.
pub fn files(dir: &Path, node: u64) -> TlsFiles {
    TlsFiles {
        certificate: dir.join(format!("node-{node}.pem")),
        key: dir.join(format!("node-{node}-key.pem")),
        authorities: dir.join("ca.pem"),
        client_authorities: None,
    }
}

/// Returns controld's flags for these files.
pub fn flags(files: &TlsFiles) -> Vec<String> {
    let flag = |name: &str, path: &PathBuf| [name.to_owned(), path.display().to_string()];
    [
        flag("--tls-cert", &files.certificate),
        flag("--tls-key", &files.key),
        flag("--tls-ca", &files.authorities),
    ]
    .concat()
}

/// Prepares a cluster of `count` bootstrap members with certificates in its folder `certs`. Starts
/// nothing.
pub fn prepare(count: u64) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(count, &[]);
    let dir = cluster.dir.path().join("certs");
    let nodes: Vec<String> = (1..=count).map(|node| node.to_string()).collect();
    create(&dir, &nodes.join(","));
    for replica in &mut cluster.replicas {
        replica.flags.extend(flags(&files(&dir, replica.node)));
    }
    (cluster, dir)
}

/// How a client identifies itself at a Raft port.
#[derive(Clone)]
pub enum ClientIdentity {
    Plain,
    NoCertificate,
    /// A certificate and its key, PEM.
    Pair(String, String),
}

/// Reads a certificate and its key.
pub fn pair(files: &TlsFiles) -> ClientIdentity {
    let read = |path: &Path| std::fs::read_to_string(path).expect("gridctl created it");
    ClientIdentity::Pair(read(&files.certificate), read(&files.key))
}

/// Connects to the Raft port of replica `at`.
pub fn connect(
    env: &Arc<Environment>,
    cluster: &Cluster,
    at: usize,
    authorities: &Path,
    identity: ClientIdentity,
) -> Channel {
    let options = raftgrid_rpc::channel::options(env).use_local_subchannel_pool(true);
    let replica = &cluster.replicas[at];
    with_identity(options, authorities, identity, replica.node).connect(&replica.raft)
}

/// Adds the client's credentials for a connection to node `to`.
pub fn with_identity(
    options: ChannelBuilder,
    authorities: &Path,
    identity: ClientIdentity,
    to: u64,
) -> ChannelBuilder {
    let authorities = std::fs::read(authorities).expect("gridctl created it");
    let credentials = ChannelCredentialsBuilder::new().root_cert(authorities);
    let credentials = match identity {
        ClientIdentity::Plain => return options,
        ClientIdentity::NoCertificate => credentials,
        ClientIdentity::Pair(certificate, key) => {
            credentials.cert(certificate.into_bytes(), key.into_bytes())
        }
    };
    options.set_credentials(credentials.build()).override_ssl_target(node_name(CLUSTER, to))
}

/// Returns the hello with which `from` begins a stream to `to`.
pub fn hello(cluster_id: &str, from: u64, to: u64, store: u8) -> PeerHello {
    let mut hello = PeerHello::new();
    hello.set_cluster_id(cluster_id.to_owned());
    hello.set_from_node(from);
    hello.set_to_node(to);
    hello.set_store_uuid(vec![store; 16]);
    hello.set_cluster_version(raftgrid_state_machine::CLUSTER_VERSION);
    hello
}

/// Returns the id of a harness's cluster.
pub fn cluster_id(cluster: &Cluster) -> String {
    let bootstrap_members: Vec<u64> = cluster.replicas.iter().map(|replica| replica.node).collect();
    raftgrid_config::bootstrap::cluster_id(CLUSTER, &bootstrap_members)
}

/// Forwards a call that does not exist. Returns `Ok` if the replica accepts the hello.
pub fn call_unknown_method(channel: Channel, hello: PeerHello) -> Result<(), RpcStatus> {
    let request = ForwardRequest {
        hello: Some(hello).into(),
        method: "/unknown/serves".to_owned(),
        ..Default::default()
    };
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    match Client::new(channel).unary_call(&PEER_FORWARD.method, &request, option) {
        Ok(_) => Ok(()),
        Err(raftgrid_rpc::grpcio::Error::RpcFailure(status)) => Err(status),
        Err(error) => Err(RpcStatus::with_message(RpcStatusCode::UNKNOWN, error.to_string())),
    }
}
