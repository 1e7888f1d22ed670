//! Every setting of `controld`. `raftgrid_config` says how flags, keys, variables and the reference
//! follow from the fields. The aliases are names that existing clusters use.

use std::path::PathBuf;

use raftgrid_config::Program;
use raftgrid_config::shared::{GossipSettings, LogSettings};
use raftgrid_config::values::{Age, Bytes, HostPort, HostPortOrOff, Millis, Preset};
use raftgrid_mirror::Address;
use raftgrid_proto::v1::AccessRole;
use raftgrid_rpc::rule::user_role;
use structopt::StructOpt;

use crate::values::{
    Advertised, AnonymousRule, NodeName, Peer, claim_group, claim_role, client_address,
    raft_address,
};

pub(crate) type Settings = raftgrid_config::Settings<ControldSettings>;

impl Program for ControldSettings {
    const NAME: &'static str = "controld";
    const ABOUT: &'static str = "A raftgrid control-plane replica.";
}

#[derive(Debug, StructOpt)]
pub struct ControldSettings {
    /// Number of this replica, from 1. It is unique in the cluster and never reused.
    #[structopt(long, alias = "raft_id", value_name = "N")]
    pub node_id: NodeName,
    /// Directory for its data. Each replica needs its own.
    #[structopt(long, alias = "raft_data_dir", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Name of the cluster, the same on all replicas.
    #[structopt(long, value_name = "NAME", default_value = "raftgrid")]
    pub cluster_name: String,
    /// Where it listens for clients and workers.
    #[structopt(
        long,
        alias = "grpc_addr",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:40051"
    )]
    #[structopt(parse(try_from_str = client_address))]
    pub client_addr: HostPort,
    /// Where it listens for other replicas.
    #[structopt(long, aliases = &["raft_addr", "bind_address"], value_name = "ADDRESS")]
    #[structopt(default_value = "127.0.0.1:50051", parse(try_from_str = raft_address))]
    pub raft_addr: HostPort,
    /// Where it serves the [HTTP API](http-api.md), [metrics](metrics.md) and health checks; `off`
    /// for none.
    #[structopt(long, value_name = "ADDRESS", default_value = "127.0.0.1:30051")]
    pub http_addr: HostPortOrOff,
    /// Address that others use for this replica, if `--peers` has no entry for it. Default: where
    /// it listens.
    #[structopt(long, value_name = "ADDRESS")]
    pub advertise_address: Option<Advertised>,
    /// The bootstrap members, the same list on all replicas: `ID=RAFT_ADDRESS/CLIENT_ADDRESS`,
    /// separated by commas.
    #[structopt(long, value_name = "LIST")]
    pub peers: Vec<Peer>,
    /// Start a cluster of this replica alone. It first asks `--peers`, if given, whether the
    /// cluster exists. [Replace this flag](#after-the-first-start) before other replicas join.
    #[structopt(long, alias = "raft_bootstrap")]
    pub bootstrap: bool,
    /// Number of replicas that `--peers` must list. 1 without `--peers` means `--bootstrap`. With
    /// [gossip](gossip.md#replicas), it can replace `--peers`.
    #[structopt(long, value_name = "N")]
    pub bootstrap_expect: Option<usize>,
    /// Start empty and wait for `gridctl member add`. `--peers` lists members that can be reached,
    /// or gossip finds them.
    #[structopt(long)]
    pub join: bool,
    /// With `--join`: id of the cluster, if `--peers` no longer lists the bootstrap members.
    /// `gridctl cluster status` shows it. Default: derived.
    #[structopt(long, value_name = "ID")]
    pub cluster_id: Option<String>,
    #[structopt(flatten)]
    pub gossip: GossipSettings,
    /// [Timing](#timing-presets) of elections and leases: `local`, `lan` or `wan`.
    #[structopt(long, value_name = "NAME", default_value = "lan")]
    pub preset: Preset,
    #[structopt(flatten)]
    pub log: LogSettings,

    /// Allow ports without TLS and tokens on addresses other than loopback. Each start warns.
    #[structopt(long)]
    pub insecure: bool,
    /// Use TLS and tokens on the client port also on loopback, or with `--insecure`.
    #[structopt(long)]
    pub client_tls: bool,
    /// A second client port, without TLS.
    #[structopt(long, value_name = "ADDRESS")]
    pub plain_addr: Option<HostPort>,
    /// What a call [without a token](access.md#ports) may do on a port without TLS: `same-user`,
    /// `none` or a role. Default: `same-user`; `admin` with `--insecure`.
    #[structopt(long, value_name = "RULE")]
    pub anonymous: Option<AnonymousRule>,
    /// File with the key that encrypts [secrets](../how-to/use-secrets.md): 32 or more random
    /// bytes, the same on all replicas.
    #[structopt(long, value_name = "FILE")]
    pub secrets_key_file: Option<PathBuf>,
    /// Certificate of this replica, in PEM. Addresses other than loopback need it.
    /// `gridctl cluster certs` creates it, its key and the authority.
    #[structopt(long, name = "tls.cert", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate.
    #[structopt(long, name = "tls.key", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Authorities that sign the certificates of the other replicas.
    #[structopt(long, name = "tls.ca", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Authorities that sign the [certificates of clients](access.md#client-certificates).
    #[structopt(long, name = "tls.client_ca", value_name = "FILE")]
    pub tls_client_ca: Option<PathBuf>,
    /// [Rate](access.md#limits) of each user, worker and task at this replica; 0 means no limit.
    #[structopt(long, name = "access.calls_per_second", value_name = "N", default_value = "1000")]
    pub access_calls_per_second: u32,
    /// The [audit log](access.md#audit-log) also records the tasks, jobs, artifacts and keys of
    /// callers without a token.
    #[structopt(long, name = "access.audit_all")]
    pub access_audit_all: bool,

    /// The claim `iss` of a JWT must equal it.
    #[structopt(long, name = "jwt.issuer", value_name = "TEXT")]
    pub jwt_issuer: Option<String>,
    /// The claim `aud` must equal or contain it.
    #[structopt(long, name = "jwt.audience", value_name = "TEXT")]
    pub jwt_audience: Option<String>,
    /// The provider's public keys (JWKS): a path or an https URL; http only on loopback.
    #[structopt(long, name = "jwt.keys", value_name = "LOCATION")]
    pub jwt_keys: Option<String>,
    /// PEM file with the only authorities that may sign the URL's certificate. Default: those of
    /// the system.
    #[structopt(long, name = "jwt.ca", value_name = "FILE")]
    pub jwt_ca: Option<PathBuf>,
    /// Claim with the user's name.
    #[structopt(long, name = "jwt.name_claim", value_name = "CLAIM", default_value = "sub")]
    pub jwt_name_claim: String,
    /// Claim with a text or a list of texts, for `jwt.roles`.
    #[structopt(long, name = "jwt.roles_claim", value_name = "CLAIM", default_value = "roles")]
    pub jwt_roles_claim: String,
    /// List of `VALUE=ROLE`. The strongest role that matches wins.
    #[structopt(long, name = "jwt.roles", value_name = "PAIRS", parse(try_from_str = claim_role))]
    pub jwt_roles: Vec<(String, AccessRole)>,
    /// Role if nothing matches. Without it, such a JWT is refused.
    #[structopt(
        long,
        name = "jwt.default_role",
        value_name = "ROLE",
        parse(try_from_str = user_role)
    )]
    pub jwt_default_role: Option<AccessRole>,
    /// Claim with a text or a list of texts, for `jwt.groups`.
    #[structopt(long, name = "jwt.groups_claim", value_name = "CLAIM", default_value = "groups")]
    pub jwt_groups_claim: String,
    /// List of `VALUE=GROUP`. The first pair that matches wins, otherwise the group is `shared`.
    #[structopt(long, name = "jwt.groups", value_name = "PAIRS", parse(try_from_str = claim_group))]
    pub jwt_groups: Vec<(String, String)>,

    /// Also run a worker in this process.
    #[structopt(long)]
    pub with_worker: bool,
    /// Settings file of [that worker](#a-worker-in-the-same-process). Implies `--with-worker`.
    #[structopt(long, value_name = "FILE")]
    pub worker_config: Option<PathBuf>,
    /// Cloud provider of that worker, unless its file names one.
    #[structopt(long, value_name = "NAME")]
    pub cloud_provider: Option<String>,
    /// Region of that worker, unless its file names one.
    #[structopt(long, value_name = "NAME")]
    pub region: Option<String>,

    /// Time without the leader before an election. Change it on one replica at a time. Default: the
    /// preset's.
    #[structopt(long, name = "raft.election_timeout", value_name = "TIME")]
    pub raft_election_timeout: Option<Millis>,
    /// Another name for `raft.election_timeout`. The larger value is used.
    #[structopt(long, name = "raft.heartbeat_timeout", value_name = "TIME")]
    pub raft_heartbeat_timeout: Option<Millis>,
    /// How long a new cluster [waits](../internals/decisions/0008-lost-disks.md) for bootstrap
    /// members that don't answer. Default: no limit; `5s` with preset `local`.
    #[structopt(long, name = "raft.bootstrap_wait", value_name = "TIME")]
    pub raft_bootstrap_wait: Option<Millis>,
    /// Longest delay until a follower with readers learns about a commit. Others wait for up to one
    /// tick.
    #[structopt(long, name = "raft.commit_timeout", value_name = "TIME", default_value = "2ms")]
    pub raft_commit_timeout: Millis,
    /// How often a replica checks whether a snapshot is due.
    #[structopt(
        long,
        name = "raft.snapshot_interval",
        value_name = "TIME",
        default_value = "120s"
    )]
    pub raft_snapshot_interval: Millis,
    /// New entries after which a snapshot is due.
    #[structopt(long, name = "raft.snapshot_threshold", value_name = "N", default_value = "8192")]
    pub raft_snapshot_threshold: u64,
    /// Entries that are kept for replicas that are away.
    #[structopt(long, name = "raft.log_tail_entries", value_name = "N", default_value = "10000")]
    pub raft_log_tail_entries: u64,
    /// Rate of a snapshot to another replica; 0 means no limit.
    #[structopt(
        long,
        name = "raft.snapshot_bytes_per_second",
        value_name = "SIZE",
        default_value = "0"
    )]
    pub raft_snapshot_bytes_per_second: Bytes,
    /// Allow [lease reads](../explanation/life-cycles.md#a-read).
    #[structopt(long, name = "raft.lease_reads")]
    pub raft_lease_reads: bool,
    /// Length of the read lease, if lease reads are allowed. Otherwise only lighthouses use a
    /// lease, as long as the election timeout allows.
    #[structopt(long, name = "raft.leader_lease", alias = "raft.leader_lease_timeout")]
    #[structopt(value_name = "TIME", default_value = "500ms")]
    pub raft_leader_lease: Millis,
    /// Hold the [cluster version](../how-to/upgrade.md#the-cluster-version) back. Default: the
    /// newest.
    #[structopt(long, name = "raft.cluster_version_max", value_name = "N")]
    pub raft_cluster_version_max: Option<u64>,

    /// How long [ended jobs](../explanation/life-cycles.md#ended-jobs) are kept; the leader's value
    /// counts. Jobs with results are deleted only if you set it. A replica keeps a live log as long
    /// after its last output. Replies for retried requests are kept as long, but between two
    /// minutes and a day.
    #[structopt(long, name = "retention.age", value_name = "TIME", default_value = "90d")]
    pub retention_age: Age,
    /// How many ended jobs are kept for each group, and how many tasks without a job. Those with
    /// files count only if you set it, and separately. Jobs with a model or a checkpoint never do.
    #[structopt(long, name = "retention.max", value_name = "N", default_value = "10000")]
    pub retention_max: usize,
    /// How long older versions of [keys](etcd-api.md) are kept, unless there are too many; the
    /// leader's value counts.
    #[structopt(long, name = "kv.history", value_name = "TIME", default_value = "1h")]
    pub kv_history: Age,
    /// How often an idle watch of the etcd API reports its progress, if it asks for that.
    #[structopt(long, name = "kv.progress_interval", value_name = "TIME", default_value = "10m")]
    pub kv_progress_interval: Millis,
    /// Free disk space below which the replica refuses new data.
    #[structopt(
        long,
        name = "disk.low_water_bytes",
        value_name = "SIZE",
        default_value = "512MiB"
    )]
    pub disk_low_water_bytes: Bytes,
    /// Memory for blocks of the state. Indexes and filters take another 1 % of the state's size.
    #[structopt(long, name = "disk.cache_bytes", value_name = "SIZE", default_value = "8MiB")]
    pub disk_cache_bytes: Bytes,

    /// Bytes of artifacts on this replica; 0 means no limit.
    #[structopt(long, name = "artifacts.bytes_max", value_name = "SIZE", default_value = "0")]
    pub artifacts_bytes_max: Bytes,
    /// Bytes of artifacts of one [principal](glossary.md#cluster); 0 means no limit.
    #[structopt(
        long,
        name = "artifacts.principal_bytes_max",
        value_name = "SIZE",
        default_value = "0"
    )]
    pub artifacts_principal_bytes_max: Bytes,
    /// Erasure-code artifacts; `false` stores plain copies.
    #[structopt(
        long,
        name = "artifacts.coded",
        value_name = "BOOL",
        default_value = "true",
        parse(try_from_str)
    )]
    pub artifacts_coded: bool,

    /// Copy artifacts to a [mirror](../how-to/mirror-artifacts.md), the same on all replicas:
    /// `s3://BUCKET/PREFIX` or `file:///DIR`.
    #[structopt(long = "mirror", name = "mirror.url", value_name = "URL")]
    pub mirror_url: Option<Address>,
    /// URL of an S3-compatible store. Default: `AWS_ENDPOINT_URL`, else AWS.
    #[structopt(long, name = "mirror.endpoint", value_name = "URL")]
    pub mirror_endpoint: Option<String>,
    /// Region of the bucket. Default: `AWS_REGION`.
    #[structopt(long, name = "mirror.region", value_name = "NAME")]
    pub mirror_region: Option<String>,
    /// Rate to the mirror; 0 means no limit.
    #[structopt(
        long,
        name = "mirror.bytes_per_second",
        value_name = "SIZE",
        default_value = "32MiB"
    )]
    pub mirror_bytes_per_second: Bytes,
    /// Kinds of artifacts that are not mirrored.
    #[structopt(
        long,
        name = "mirror.without_kinds",
        value_name = "LIST",
        default_value = "gradient,shard-state,update,value"
    )]
    pub mirror_without_kinds: Vec<String>,

    /// Port for clients, on the host of `--raft-addr`.
    #[structopt(long, name = "grpc.port", value_name = "PORT")]
    pub grpc_port: Option<u16>,
    /// Streams that one connection may open.
    #[structopt(
        long,
        name = "grpc.max_concurrent_streams",
        value_name = "N",
        default_value = "10000"
    )]
    pub grpc_max_concurrent_streams: i32,
}

/// Returns the settings of replica 1 with these further keys.
#[cfg(test)]
pub(crate) fn example(given: &[(&str, &str)]) -> Result<Settings, raftgrid_config::SettingsError> {
    Settings::load(None, &[&[("node_id", "1"), ("data_dir", "/d")], given].concat())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raftgrid_config::usage::Parsed;
    use raftgrid_config::{generated_docs, program, reference_table};

    use super::*;

    #[test]
    fn the_reference_is_current() {
        let page =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/controld.md");
        let part = |key: &str| match key.split_once('.') {
            None => "flags",
            Some(("jwt", _)) => "jwt",
            Some(_) => "sections",
        };
        for name in ["flags", "sections", "jwt"] {
            generated_docs::check(
                &page,
                name,
                &reference_table::<ControldSettings>(|key| part(key) == name),
            );
        }
    }

    #[test]
    fn the_flags_of_existing_clusters_work() {
        let line = "--raft_id 2 --raft_addr 127.0.0.1:1 --grpc_addr 127.0.0.1:2 --raft_data_dir \
                    /d --raft_bootstrap --gossip_addr a:3 --gossip_seeds b:4,c:5";
        let parsed =
            program::parse::<ControldSettings>(&line.split(' ').collect::<Vec<_>>(), []).unwrap();
        let Parsed::Run(invocation) = parsed else { panic!("it prints a text") };
        let settings = invocation.settings;
        assert_eq!(
            (settings.node_id.0, settings.raft_addr.port, settings.client_addr.port),
            (Some(2), 1, 2)
        );
        assert_eq!((settings.data_dir.to_str(), settings.bootstrap), (Some("/d"), true));
        assert_eq!(
            (settings.gossip.gossip_addr.as_deref(), settings.gossip.gossip_seeds.len()),
            (Some("a:3"), 2)
        );
    }

    fn loaded(name: &str, content: &[u8]) -> Result<Settings, String> {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(name);
        std::fs::write(&path, content).expect("writable");
        let given = [("node_id", "1"), ("data_dir", "/d")];
        Settings::load(Some(&path), &given).map_err(|error| error.to_string())
    }

    #[test]
    fn a_name_of_ldap_keeps_its_commas_or_is_refused() {
        let name = "cn=vision,ou=groups,dc=lab,dc=org";
        let groups = |value: String| {
            loaded("a.toml", format!("jwt.groups = {value}").as_bytes())
                .map(|settings| settings.jwt_groups.clone())
        };
        let pair = |value: &str, group: &str| (value.to_owned(), group.to_owned());
        assert_eq!(
            groups(format!("['{name}=vision', 'Lab, North=north']")),
            Ok(vec![pair(name, "vision"), pair("Lab, North", "north")])
        );
        assert_eq!(groups("'a=x, b=y'".into()), Ok(vec![pair("a", "x"), pair("b", "y")]));
        for wrong in [format!("'{name}=vision'"), "['a=x,b=y']".into()] {
            assert!(groups(wrong).is_err_and(|error| error.contains("one item of a list")));
        }
    }

    #[test]
    fn a_file_of_settings_means_what_it_says_or_is_refused() {
        let region = |name, content| loaded(name, content).map(|it| it.region.clone());
        assert_eq!(region("a.toml", b"region = 3.10"), Ok(Some("3.10".into())));
        assert_eq!(region("A.JSON", b"\xef\xbb\xbf{\"region\": \"eu\"}"), Ok(Some("eu".into())));
        let deep = format!("x = {}1{}", "{a.a.a.a.a.a.a.a.a.a=".repeat(79), "}".repeat(79));
        for (name, text, part) in [
            ("a.toml", "retention.age = 365", "`retention.age` = `365`"),
            ("a.toml", "kv.history = '24'", "without a unit"),
            ("a.toml", "region = ['eu', 'us']", "not a list"),
            ("a.toml", &deep, "levels deep"),
            ("a.json", &"[".repeat(100_000), "recursion limit"),
            ("a.toml", &" ".repeat(2 << 20), "more than 1 MiB"),
        ] {
            let error = loaded(name, text.as_bytes()).expect_err(part);
            assert!(error.contains(part), "{error}");
        }
    }
}
