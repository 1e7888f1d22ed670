//! Replicas in one process, on Tokio, with real disks and ports. examples/bank kills processes.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use raftgrid_embed::{Config, Error, Replica, Security, StartError, State, StateMachine};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

#[derive(Serialize, Deserialize)]
enum Command {
    /// Replies with the new length of the value.
    Append(String, String),
    /// Appends to "echo", and replies with so many bytes.
    Echo(usize),
    /// Appends to the key after so many milliseconds.
    Later(String, u64),
}

struct Texts;

impl StateMachine for Texts {
    type Command = Command;
    type Reply = String;
    type Value = String;

    fn apply(state: &mut State<String>, command: Command) -> String {
        match command {
            Command::Append(key, text) => {
                let value = state.get(&key).unwrap_or_default() + &text;
                state.put(&key, &value);
                value.len().to_string()
            }
            Command::Echo(bytes) => Self::apply(state, append("echo")).repeat(bytes),
            Command::Later(key, delay_ms) => {
                state.set_timer(&key, Duration::from_millis(delay_ms));
                String::new()
            }
        }
    }

    fn on_timer(state: &mut State<String>, key: &str) {
        Self::apply(state, append(key));
    }
}

fn append(key: &str) -> Command {
    Command::Append(key.to_owned(), "x".to_owned())
}

struct Cluster {
    dir: TempDir,
    addresses: Vec<String>,
    founders: u64,
}

impl Cluster {
    fn new(founders: u64) -> Self {
        // Outgoing connections come from 127.0.0.1, so they can't take the port of a replica that
        // is down.
        let host =
            format!("127.2.{}.{}", std::process::id() % 250, std::process::id() / 250 % 250 + 1);
        let sockets: Vec<_> =
            (0..5).map(|_| TcpListener::bind((host.as_str(), 0)).unwrap()).collect();
        let addresses =
            sockets.iter().map(|socket| socket.local_addr().unwrap().to_string()).collect();
        Self { dir: TempDir::new().unwrap(), addresses, founders }
    }

    fn address(&self, id: u64) -> &str {
        &self.addresses[id as usize - 1]
    }

    fn config(&self, id: u64) -> Config {
        let founders = (1..=self.founders).zip(&self.addresses);
        let mut config = Config::new(
            "texts",
            id,
            self.address(id),
            self.dir.path().join(id.to_string()),
            founders,
        );
        // Only a failing test waits this long.
        config.election_timeout = Duration::from_millis(300);
        config.call_timeout = Duration::from_secs(200);
        config
    }

    async fn start(&self, change: impl Fn(&mut Config)) -> Vec<Replica<Texts>> {
        let config = |id| {
            let mut config = self.config(id);
            change(&mut config);
            config
        };
        join_all((1..=self.founders).map(config).map(Replica::start))
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect()
    }
}

/// Writes the files of a new authority and of five replicas.
fn write_certificates(dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let mut authority = CertificateParams::default();
    let key = KeyPair::generate().unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "authority");
    std::fs::write(dir.join("ca.pem"), authority.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(authority, key);
    for id in 1..=5 {
        let params = CertificateParams::new([format!("node-{id}.texts")]).unwrap();
        let key = KeyPair::generate().unwrap();
        std::fs::write(
            dir.join(format!("node-{id}.pem")),
            params.signed_by(&key, &issuer).unwrap().pem(),
        )
        .unwrap();
        std::fs::write(dir.join(format!("node-{id}-key.pem")), key.serialize_pem()).unwrap();
    }
}

#[tokio::test]
async fn concurrent_commands_count_once_while_the_leader_is_removed() {
    let cluster = Cluster::new(3);
    let mut replicas = cluster.start(|_| ()).await;
    let mut leader = 0;
    while leader == 0 {
        replicas[0].read(|_| ()).await.unwrap();
        leader = replicas[0].status().leader;
    }
    let leaving = replicas.remove(leader as usize - 1);
    let call = |number: usize| {
        let writer = replicas[number % 2].clone();
        let reader = replicas[1 - number % 2].clone();
        tokio::spawn(async move {
            let length: usize = writer.propose(append("key")).await.unwrap().parse().unwrap();
            assert!(reader.read(|state| state.get("key")).await.unwrap().unwrap().len() >= length);
            length
        })
    };
    let calls: Vec<_> = (0..500).map(call).collect();
    leaving.remove_member(leader).await.unwrap();
    let lengths: BTreeSet<usize> = join_all(calls).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(lengths, (1..=500).collect());
    let again = replicas[0].add_member(leader, cluster.address(leader)).await.unwrap_err();
    assert!(again.to_string().contains("was removed; choose a new id"), "{again}");
}

#[tokio::test]
async fn only_replicas_with_a_certificate_of_the_authority_join() {
    let cluster = Cluster::new(2);
    let ours = cluster.dir.path().join("ours");
    let theirs = cluster.dir.path().join("theirs");
    write_certificates(&ours);
    write_certificates(&theirs);
    // The outsider trusts the cluster.
    std::fs::copy(ours.join("ca.pem"), theirs.join("ours.pem")).unwrap();
    let both =
        ["ca.pem", "ours.pem"].map(|name| std::fs::read_to_string(theirs.join(name)).unwrap());
    std::fs::write(theirs.join("ca.pem"), both.concat()).unwrap();
    let replicas =
        cluster.start(|config| config.security = Security::mutual_tls(&ours, config.id)).await;
    replicas[0].propose(append("secret")).await.unwrap();
    let join = async |id, certificates: &Path, as_id| {
        let mut config = cluster.config(id);
        config.security = Security::mutual_tls(certificates, as_id);
        Replica::<Texts>::start(config).await
    };
    assert!(
        matches!(join(4, &ours, 1).await, Err(StartError::Tls(_))),
        "the certificate of another replica"
    );
    let outsider = join(3, &theirs, 3).await.unwrap();
    let friend = join(4, &ours, 4).await.unwrap();
    let inviter = replicas[0].clone();
    let address = cluster.address(3).to_owned();
    let invitation = tokio::spawn(async move { inviter.add_member(3, &address).await });
    while !replicas[1].status().conf.contains(3) {
        replicas[1].read(|_| tokio::task::yield_now()).await.unwrap().await;
    }
    replicas[1].add_member(4, cluster.address(4)).await.unwrap();
    assert_eq!(friend.read(|state| state.get("secret")).await.unwrap().as_deref(), Some("x"));
    assert_eq!(outsider.read_local(|state| state.get("secret")).unwrap(), None);
    assert!(!invitation.is_finished());
}

#[tokio::test]
async fn wrong_calls_are_refused_and_harm_nothing() {
    let cluster = Cluster::new(1);
    let replica = cluster.start(|_| ()).await.remove(0);
    let refused = |result: Result<(), Error>, text: &str| {
        assert!(
            matches!(&result, Err(Error::Refused { cause }) if cause.contains(text)),
            "{result:?}"
        );
    };
    refused(
        replica.propose(Command::Append("big".into(), "x".repeat(1 << 18))).await.map(drop),
        "more than 261120",
    );
    refused(replica.add_member(2, "nowhere").await, "not host:port");
    refused(replica.add_member(0, "a:1").await, "0 is not a valid replica id");
    refused(replica.add_member(1, "a:1").await, "already a member");
    refused(replica.remove_member(7).await, "not a member");
    refused(replica.remove_member(1).await, "the last voter");
    assert!(matches!(replica.propose(Command::Echo(2 << 20)).await, Err(Error::Reply)));
    for key in ["", "a", "ab", "é"] {
        replica.propose(append(key)).await.unwrap();
    }
    let keys = |found: Vec<(String, String)>| {
        found.into_iter().map(|(key, _)| key).collect::<Vec<_>>().join(",")
    };
    let ranges = |it: &State<String>| {
        [it.range(.., 9), it.range("a"..="ab", 9), it.range("a".., 2), it.range(.."", 9)]
    };
    assert_eq!(replica.read(ranges).await.unwrap().map(keys), [",a,ab,echo,é", "a,ab", "a,ab", ""]);

    let start = async |change: fn(&mut Config)| {
        let mut config = cluster.config(1);
        change(&mut config);
        Replica::<Texts>::start(config).await.unwrap_err().to_string()
    };
    assert!(start(|_| ()).await.contains("another process has it open"));
    assert!(
        start(|it| it.listen = Some("0.0.0.0:1".into())).await.contains("use Security::MutualTls")
    );
    assert!(start(|it| it.cluster = "other".into()).await.contains("it belongs to cluster"));
    assert!(start(|it| it.id = 0).await.contains("ids begin with 1"));
    assert!(start(|it| it.dir.push("second")).await.contains("failed to listen"));
}

/// The same keys with another type of values.
struct Numbers;

impl StateMachine for Numbers {
    type Command = Command;
    type Reply = ();
    type Value = u64;

    fn apply(_state: &mut State<u64>, _command: Command) {}
}

#[tokio::test]
async fn a_replica_continues_after_a_stop_and_reports_values_of_another_type() {
    let cluster = Cluster::new(1);
    for length in ["1", "2", "3"] {
        let replica = cluster.start(|_| ()).await.remove(0);
        assert_eq!(replica.propose(append("key")).await.unwrap(), length);
    }
    let replica = Replica::<Numbers>::start(cluster.config(1)).await.unwrap();
    let error = replica.read(|state| state.get("key")).await.unwrap_err();
    assert!(
        error.to_string().contains(r#"the value of "key" doesn't have this program's type"#),
        "{error}"
    );
}

#[tokio::test]
async fn without_a_majority_only_local_reads_work() {
    let cluster = Cluster::new(2);
    let replicas = cluster.start(|_| ()).await;
    replicas[0].propose(append("key")).await.unwrap();
    replicas[0].read(|_| ()).await.unwrap();
    drop(replicas);
    let mut config = cluster.config(1);
    config.call_timeout = Duration::from_millis(500);
    let alone = Replica::<Texts>::start(config).await.unwrap();
    let error = alone.propose(append("key")).await.unwrap_err();
    assert!(
        matches!(&error, Error::Unavailable { cause } if cause.contains("knows no leader")),
        "{error}"
    );
    assert!(matches!(alone.read(|_| ()).await, Err(Error::Unavailable { .. })));
    assert_eq!(alone.read_local(|state| state.get("key")).unwrap().as_deref(), Some("x"));
}

#[tokio::test]
async fn a_single_founder_that_lost_its_disk_serves_no_second_cluster() {
    let cluster = Cluster::new(1);
    let founder = cluster.start(|_| ()).await.remove(0);
    let second = Replica::<Texts>::start(cluster.config(2)).await.unwrap();
    founder.add_member(2, cluster.address(2)).await.unwrap();
    second.propose(append("key")).await.unwrap();
    second.read(|_| ()).await.unwrap();
    drop(founder);
    std::fs::remove_dir_all(cluster.config(1).dir).unwrap();
    // The other replica calls it while it starts, or later.
    match Replica::<Texts>::start(cluster.config(1)).await {
        Ok(founder) => {
            while founder.read_local(|_| ()).is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Err(error) => assert!(matches!(error, StartError::LostData { id: 1 }), "{error}"),
    }
}

#[test]
fn a_replica_starts_and_stops_without_tokio() {
    futures::executor::block_on(async {
        let cluster = Cluster::new(1);
        assert_eq!(cluster.start(|_| ()).await[0].propose(append("key")).await.unwrap(), "1");
    });
}

#[tokio::test]
async fn a_follower_refuses_an_added_replica_that_lost_its_disk() {
    let cluster = Cluster::new(2);
    let founders = cluster.start(|_| ()).await;
    let added = Replica::<Texts>::start(cluster.config(3)).await.unwrap();
    founders[0].add_member(3, cluster.address(3)).await.unwrap();
    for founder in &founders {
        founder.read(|_| ()).await.unwrap();
    }
    // It has never talked to the added replica.
    let follower = if founders[0].status().leader == 1 { 2 } else { 1 };
    drop((added, founders));
    std::fs::remove_dir_all(cluster.config(3).dir).unwrap();
    let follower = Replica::<Texts>::start(cluster.config(follower)).await.unwrap();
    let empty = Replica::<Texts>::start(cluster.config(3)).await.unwrap();
    while empty.read_local(|_| ()).is_ok() {
        assert_eq!(follower.status().leader, 0, "the empty replica has voted");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn each_founder_learns_the_data_directories_of_all_others() {
    let cluster = Cluster::new(3);
    drop(cluster.start(|_| ()).await);
    // Only one founder asks for votes now, so the other two never talk to each other.
    for id in 1..=3 {
        let _may_be_missing = std::fs::remove_file(cluster.config(id).dir.join("peer-stores"));
    }
    let patient = |config: &mut Config| {
        config.election_timeout *= if config.id == 1 { 1 } else { 10 };
    };
    let _replicas = cluster.start(patient).await;
    let knows = |id: u64, other: u64| {
        let known = std::fs::read_to_string(cluster.config(id).dir.join("peer-stores"));
        known.is_ok_and(|text| text.contains(&format!("\"{other}\":")))
    };
    while !(knows(2, 3) && knows(3, 2)) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn an_old_copy_of_a_data_directory_gets_no_reply_of_an_earlier_command() {
    let cluster = Cluster::new(3);
    let dir = cluster.config(3).dir;
    let copy = cluster.dir.path().join("copy");
    drop(cluster.start(|_| ()).await);
    assert!(
        std::process::Command::new("cp").arg("-a").args([&dir, &copy]).status().unwrap().success()
    );
    let replicas = cluster.start(|_| ()).await;
    assert_eq!(replicas[2].propose(append("key")).await.unwrap(), "1");
    for replica in &replicas {
        replica.read(|_| ()).await.unwrap();
    }
    drop(replicas);
    std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&copy, &dir)).unwrap();
    assert_eq!(cluster.start(|_| ()).await[2].propose(append("key")).await.unwrap(), "2");
}

#[tokio::test]
async fn a_start_that_is_dropped_frees_its_port_and_creates_no_cluster() {
    let cluster = Cluster::new(2);
    let is_open = || std::net::TcpStream::connect(cluster.address(1)).is_ok();
    let start = tokio::spawn(Replica::<Texts>::start(cluster.config(1)));
    while !is_open() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    start.abort();
    while is_open() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!cluster.config(1).dir.join("identity").exists());
}

#[tokio::test]
async fn a_leader_that_stops_hands_over_and_its_timer_still_fires() {
    let cluster = Cluster::new(3);
    let mut replicas = cluster.start(|_| ()).await;
    replicas[0].propose(Command::Later("rung".to_owned(), 500)).await.unwrap();
    let leader = replicas[0].next_leader(0).await.unwrap();
    let term = replicas[leader as usize - 1].status().term;
    drop(replicas.remove(leader as usize - 1));
    let has_campaigned = || replicas.iter().any(|replica| replica.status().term > term);
    assert!(has_campaigned(), "the stop has waited for no election");
    assert_ne!(replicas[0].next_leader(leader).await.unwrap(), leader);
    for replica in &replicas {
        let (text, time) = replica.wait_for(|it| Some((it.get("rung")?, it.time()))).await.unwrap();
        assert!(text == "x" && time >= Duration::from_millis(500), "{text} at {time:?}");
    }
}

#[tokio::test]
async fn a_learner_stays_without_a_vote_until_it_is_added_as_a_member() {
    let cluster = Cluster::new(1);
    let founder = cluster.start(|_| ()).await.remove(0);
    let learner = Replica::<Texts>::start(cluster.config(2)).await.unwrap();
    founder.add_learner(2, cluster.address(2)).await.unwrap();
    assert_eq!(learner.propose(append("a")).await.unwrap(), "1");
    learner.leadership_lost().await.unwrap();
    drop(learner);
    assert_eq!(founder.propose(append("a")).await.unwrap(), "2", "no commit waits for it");
    let _learner = Replica::<Texts>::start(cluster.config(2)).await.unwrap();
    founder.add_member(2, cluster.address(2)).await.unwrap();
    founder.propose(append("a")).await.unwrap();
    assert_eq!(founder.status().conf.voters.len(), 2);
}

/// Returns the settings of a replica of the cluster that replica 4 founds.
fn in_new_cluster(cluster: &Cluster, id: u64) -> Config {
    let mut config = cluster.config(id);
    config.founders = [(4, cluster.address(4).to_owned())].into();
    config
}

#[tokio::test]
async fn a_backup_or_one_disk_founds_a_new_cluster() {
    for is_from_backup in [true, false] {
        let cluster = Cluster::new(3);
        let replicas = cluster.start(|_| ()).await;
        replicas[0].propose(append("a")).await.unwrap();
        let backup = cluster.dir.path().join("backup");
        replicas[1].backup(&backup).await.unwrap();
        assert!(replicas[1].backup(&backup).await.is_err(), "it replaces no backup");
        replicas[1].propose(append("a")).await.unwrap();
        let old_index = replicas[1].read(|state| state.index()).await.unwrap();
        drop(replicas);

        let found = |config: &Config| match is_from_backup {
            true => Replica::<Texts>::restore(config, &backup),
            false => Replica::<Texts>::recover(config, cluster.config(2).dir),
        };
        let mut old_id = in_new_cluster(&cluster, 4);
        old_id.id = 3;
        old_id.founders = [(3, cluster.address(3).to_owned())].into();
        assert!(found(&old_id).unwrap_err().to_string().contains("choose a new id"));
        found(&in_new_cluster(&cluster, 4)).unwrap();
        assert!(found(&in_new_cluster(&cluster, 4)).unwrap_err().to_string().contains("empty"));

        let founder = Replica::<Texts>::start(in_new_cluster(&cluster, 4)).await.unwrap();
        let joiner = Replica::<Texts>::start(in_new_cluster(&cluster, 5)).await.unwrap();
        founder.add_member(5, cluster.address(5)).await.unwrap();
        let expected = if is_from_backup { "2" } else { "3" };
        assert_eq!(joiner.propose(append("a")).await.unwrap(), expected);
        assert!(joiner.read(|state| state.index()).await.unwrap() > old_index);
        let refused = founder.add_member(1, cluster.address(1)).await;
        assert!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn a_backup_with_any_shortened_or_missing_file_is_refused() {
    let cluster = Cluster::new(1);
    let replicas = cluster.start(|_| ()).await;
    for _ in 0..3 {
        replicas[0].propose(append("a")).await.unwrap();
        replicas[0].backup(tempfile::tempdir().unwrap().path().join("flushes")).await.unwrap();
    }
    let backup = cluster.dir.path().join("backup");
    replicas[0].backup(&backup).await.unwrap();
    drop(replicas);

    let restore = || Replica::<Texts>::restore(&in_new_cluster(&cluster, 4), &backup);
    let state = std::fs::read_dir(backup.join("state")).unwrap().map(|it| it.unwrap().path());
    for file in state.chain([backup.join("manifest.json")]) {
        let content = std::fs::read(&file).unwrap();
        if let Some((_, shortened)) = content.split_last() {
            std::fs::write(&file, shortened).unwrap();
            assert!(restore().is_err(), "{file:?} is shortened");
        }
        std::fs::remove_file(&file).unwrap();
        assert!(restore().is_err(), "{file:?} is missing");
        std::fs::write(&file, content).unwrap();
    }
    restore().unwrap();
    let mut in_backup = in_new_cluster(&cluster, 4);
    in_backup.dir = backup;
    let refused = Replica::<Texts>::start(in_backup).await.unwrap_err();
    assert!(refused.to_string().contains("it is a backup"), "{refused}");
}
