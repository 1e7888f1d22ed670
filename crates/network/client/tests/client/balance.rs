//! Tests with scripted replicas which of them gets a read or a write. Each answers with its id as
//! the revision.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grpcio::{RpcContext, Server, UnarySink};
use parking_lot::Mutex;
use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{CLUSTER_MEMBERS, CLUSTER_STATE, KV_ADD, KV_GET};
use raftgrid_rpc::serve::{Handlers, listen};

/// Only ends a test that hangs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Script {
    members: Vec<String>,
    leader: u64,
    /// The replica that belongs to another cluster.
    foreign: u64,
    /// The replica that never answers a read.
    hanging: u64,
    /// Its reads, with their keys.
    unanswered: Vec<(String, UnarySink<GetResponse>)>,
}

fn reply<T>(ctx: &RpcContext<'_>, sink: UnarySink<T>, response: T) {
    let sent = sink.success(response);
    ctx.spawn(async move {
        let _ = sent.await;
    });
}

fn handlers(id: u64, script: &Arc<Mutex<Script>>) -> grpcio::Service {
    let reads = script.clone();
    let states = script.clone();
    let lists = script.clone();
    Handlers::new()
        .unary(&KV_ADD, move |ctx, _, sink| {
            reply(&ctx, sink, AddResponse { revision: id, ..AddResponse::default() })
        })
        .unary(&KV_GET, move |ctx, request, sink| {
            let mut script = reads.lock();
            if script.hanging == id {
                script.unanswered.push((request.key, sink));
            } else {
                reply(
                    &ctx,
                    sink,
                    GetResponse { found: true, revision: id, ..GetResponse::default() },
                );
            }
        })
        .unary(&CLUSTER_STATE, move |ctx, _, sink| {
            let script = states.lock();
            let role = if script.leader == id { "leader" } else { "follower" }.to_owned();
            let cluster_id = if script.foreign == id { "other" } else { "ours" }.to_owned();
            reply(
                &ctx,
                sink,
                StateResponse { node_id: id, role, cluster_id, ..StateResponse::default() },
            );
        })
        .unary(&CLUSTER_MEMBERS, move |ctx, _, sink| {
            let mut response = MembersResponse::new();
            for address in &lists.lock().members {
                response
                    .members
                    .push(Member { client_address: address.clone(), ..Member::default() });
            }
            reply(&ctx, sink, response);
        })
        .build()
}

struct Cluster {
    /// At first, it knows only replica 1.
    client: Client,
    script: Arc<Mutex<Script>>,
    _servers: Vec<Server>,
}

impl Cluster {
    fn start(script: Script) -> Self {
        let env = raftgrid_rpc::environment("test");
        let script = Arc::new(Mutex::new(script));
        let mut servers = Vec::new();
        for id in 1..=3 {
            let (server, port) =
                listen(&env, "127.0.0.1:0", vec![handlers(id, &script)]).expect("a free port");
            script.lock().members.push(format!("127.0.0.1:{port}"));
            servers.push(server);
        }
        let first = script.lock().members[0].clone();
        let client =
            Client::new(ClientConfig { timeout: WAIT_TIMEOUT, ..ClientConfig::new([first]) })
                .expect("valid");
        Self { client, script, _servers: servers }
    }

    /// Makes some reads and returns the replicas that served them.
    fn readers(&self) -> Vec<u64> {
        let read = |_| self.client.kv_get("k").expect("served").expect("found").1;
        let ids: BTreeSet<u64> = (0..6).map(read).collect();
        ids.into_iter().collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A server waits for its open calls when it stops.
        let mut script = self.script.lock();
        script.hanging = 0;
        script.unanswered.clear();
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn reads_go_to_all_members_and_also_to_a_new_one() {
    let cluster = Cluster::start(Script::default());
    let third = cluster.script.lock().members.pop().expect("three members");
    wait_until("reads at two replicas", || cluster.readers() == [1, 2]);
    cluster.script.lock().members.push(third);
    wait_until("reads at three replicas", || cluster.readers() == [1, 2, 3]);
}

#[test]
fn writes_follow_the_leader() {
    let cluster = Cluster::start(Script::default());
    for leader in [3, 2] {
        cluster.script.lock().leader = leader;
        wait_until("a write at the leader", || {
            cluster.client.kv_put("k", b"v", "").expect("served") == leader
        });
    }
}

#[test]
fn a_replica_that_hangs_gets_only_probes_until_it_answers_again() {
    let cluster = Cluster::start(Script { leader: 1, ..Script::default() });
    wait_until("reads at three replicas", || cluster.readers() == [1, 2, 3]);
    cluster.script.lock().hanging = 2;
    wait_until("four unanswered calls", || {
        cluster.readers();
        cluster.script.lock().unanswered.len() >= 4
    });
    let delayed = cluster.script.lock().unanswered.iter().filter(|(key, _)| key == "k").count();
    // A probe that succeeded just before the hang can admit the replica once more.
    assert!(delayed <= 2, "{delayed} reads waited");
    cluster.script.lock().hanging = 0;
    wait_until("reads at three replicas again", || cluster.readers() == [1, 2, 3]);
}

#[test]
fn an_address_that_leads_to_another_cluster_is_not_used() {
    let cluster = Cluster::start(Script { leader: 2, foreign: 2, ..Script::default() });
    wait_until("reads at our replicas", || cluster.readers() == [1, 3]);
    assert_eq!(cluster.client.endpoints().len(), 2);
}
