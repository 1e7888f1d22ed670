//! Clients of etcd: leases, locks and elections, also while leaders are killed.

use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use raftgrid_proto::etcd::*;
use raftgrid_rpc::answer::{ask, ask_now};
use raftgrid_rpc::grpcio::{CallOption, Client as Stub, Error, RpcStatusCode, WriteFlags};
use raftgrid_rpc::methods::{self, Rpc};
use raftgrid_rpc::sink::OpenStream;

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_for};

/// Longer than a replica waits for a leader. An abandoned write could take effect after later ones.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

pub fn call<Req, Resp: Send + 'static>(
    client: &Stub,
    rpc: &Rpc<Req, Resp>,
    request: &Req,
) -> Option<Resp> {
    ask_now(client, &rpc.method, request, CallOption::default().timeout(CALL_TIMEOUT)).ok()
}

/// Calls one replica after the other until one answers. A call may take effect more than once.
pub fn retried<Req, Resp: Send + 'static>(
    clients: &[Stub],
    rpc: &Rpc<Req, Resp>,
    request: &Req,
) -> Resp {
    let mut next = clients.iter().cycle();
    wait_for("an answer", || call(next.next().expect("it cycles"), rpc, request))
}

/// Like `retried`, for a call that fails with `repeated` if an earlier attempt took effect.
fn applied_once<Req, Resp: Send + 'static>(
    clients: &[Stub],
    rpc: &Rpc<Req, Resp>,
    request: &Req,
    repeated: RpcStatusCode,
) {
    let mut attempts = clients.iter().cycle().enumerate();
    wait_for("an answer", || {
        let (attempt, client) = attempts.next()?;
        match ask_now(client, &rpc.method, request, CallOption::default().timeout(CALL_TIMEOUT)) {
            Err(Error::RpcFailure(status)) if status.code() == repeated => {
                assert!(attempt > 0, "{status:?}");
                Some(())
            }
            other => other.ok().map(drop),
        }
    });
}

fn grant(clients: &[Stub], lease: i64, ttl_s: i64) {
    let request = LeaseGrantRequest { TTL: ttl_s, ID: lease, ..LeaseGrantRequest::default() };
    applied_once(clients, &methods::ETCD_LEASE_GRANT, &request, RpcStatusCode::FAILED_PRECONDITION);
}

pub fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() }
}

#[test]
fn a_lease_outlives_its_leader_and_ends_without_renewals() {
    let cluster = Cluster::start(3, &[]);
    let clients = cluster.stubs();
    grant(&clients, 1, 3_600);
    grant(&clients, 2, 1);
    retried(&clients, &methods::ETCD_PUT, &put("kept", "x", 1));
    // The lease may have ended already. Then the key is refused.
    let _ = call(&clients[0], &methods::ETCD_PUT, &put("gone", "x", 2));
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.leader();
    wait_for("the end of the short lease", || {
        let range = RangeRequest { key: b"gone".to_vec(), ..RangeRequest::default() };
        (retried(&clients, &methods::ETCD_RANGE, &range).count == 0).then_some(())
    });
    // If the put failed, the missing key says nothing about the lease.
    let leases = wait_for("a list without the short lease", || {
        let list = retried(&clients, &methods::ETCD_LEASE_LEASES, &LeaseLeasesRequest::new());
        list.leases.iter().all(|lease| lease.ID != 2).then_some(list)
    });
    assert!(leases.leases.iter().any(|lease| lease.ID == 1));
    let ask = LeaseTimeToLiveRequest { ID: 1, keys: true, ..LeaseTimeToLiveRequest::default() };
    let time = wait_for("a new leader that knows the lease", || {
        Some(retried(&clients, &methods::ETCD_LEASE_TIME_TO_LIVE, &ask)).filter(|time| time.TTL > 0)
    });
    assert_eq!((time.grantedTTL, time.keys.to_vec()), (3_600, vec![b"kept".to_vec()]));
    // Each replica renews it, through the leader.
    for client in
        clients.iter().enumerate().filter(|(at, _)| *at != leader).map(|(_, client)| client)
    {
        let renewed = |lease| wait_for("a renewal", || block_on(renew(client, lease)).ok());
        assert_eq!(renewed(1).TTL, 3_600);
        assert_eq!(renewed(2).TTL, 0, "it has ended");
    }
}

async fn renew(client: &Stub, lease: i64) -> raftgrid_rpc::grpcio::Result<LeaseKeepAliveResponse> {
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    let (mut requests, mut responses) =
        client.open_duplex(&methods::ETCD_LEASE_KEEP_ALIVE.method, option)?;
    let request = LeaseKeepAliveRequest { ID: lease, ..LeaseKeepAliveRequest::default() };
    requests.send((request, WriteFlags::default())).await?;
    Ok(responses.try_next().await?.expect("an answer"))
}

#[test]
fn a_lock_has_one_owner_at_a_time_and_passes_on_in_order() {
    let cluster = Cluster::start_steady(3, &[]);
    let clients = cluster.stubs();
    let lock = |lease| LockRequest { name: b"mutex".to_vec(), lease, ..LockRequest::default() };
    let long = |client: &Stub, lease| {
        queued(std::slice::from_ref(client), &methods::ETCD_LOCK, &lock(lease))
    };
    for lease in 1..=3 {
        grant(&clients, lease, 3_600);
    }
    let owner = long(&clients[0], 1);
    let queue = RangeRequest {
        key: b"mutex/".to_vec(),
        range_end: b"mutex0".to_vec(),
        ..RangeRequest::default()
    };
    let waiting = |count| {
        wait_for("a place in the queue", || {
            (retried(&clients, &methods::ETCD_RANGE, &queue).count == count).then_some(())
        });
    };
    std::thread::scope(|scope| {
        let second = scope.spawn(|| long(&clients[1], 2));
        waiting(2);
        let third = scope.spawn(|| long(&clients[2], 3));
        waiting(3);
        assert!(!second.is_finished() && !third.is_finished());
        let unlock = UnlockRequest { key: owner.key.clone(), ..UnlockRequest::default() };
        retried(&clients, &methods::ETCD_UNLOCK, &unlock);
        let owner = second.join().expect("no panic");
        assert!(owner.key.ends_with(b"/2") && !third.is_finished());
        // The lease of the second one ends.
        let revoke = LeaseRevokeRequest { ID: 2, ..LeaseRevokeRequest::default() };
        applied_once(&clients, &methods::ETCD_LEASE_REVOKE, &revoke, RpcStatusCode::NOT_FOUND);
        assert!(third.join().expect("no panic").key.ends_with(b"/3"));
    });
}

/// Kills the leader, and starts it again when another replica leads.
pub fn restart_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.leader();
    cluster.start_replica(leader);
}

/// Like `retried`, for a call that waits in a queue. It would lose its place after a short timeout.
fn queued<Req, Resp: Send + 'static>(
    clients: &[Stub],
    rpc: &Rpc<Req, Resp>,
    request: &Req,
) -> Resp {
    let mut next = clients.iter().cycle();
    wait_for("the first place", || {
        ask_now(next.next()?, &rpc.method, request, CallOption::default().timeout(WAIT_TIMEOUT))
            .ok()
    })
}

/// Passes the first place of the queue "q" from lease to lease. Each time, the leader is killed
/// while the next lease waits.
fn pass_on_through_kills<T: Send>(acquire: fn(&[Stub], i64) -> T, release: fn(&[Stub], T)) {
    let mut cluster = Cluster::start(3, &[]);
    let clients = cluster.stubs();
    for lease in 1..=4 {
        grant(&clients, lease, 3_600);
    }
    let range =
        RangeRequest { key: b"q/".to_vec(), range_end: b"q0".to_vec(), ..RangeRequest::default() };
    let queue = || -> Vec<(i64, i64)> {
        retried(&clients, &methods::ETCD_RANGE, &range)
            .kvs
            .iter()
            .map(|kv| (kv.lease, kv.create_revision))
            .collect()
    };
    let mut owner = acquire(&clients, 1);
    for lease in 2..=4 {
        // The call goes to the leader in one turn, and to a follower in the others.
        let mut route = clients.clone();
        route.rotate_left((cluster.leader() + lease as usize) % 3);
        owner = std::thread::scope(|scope| {
            let next = scope.spawn(|| (acquire(&route, lease), queue()));
            let before =
                wait_for("a place in the queue", || Some(queue()).filter(|keys| keys.len() == 2));
            restart_leader(&mut cluster);
            (0..3).for_each(|at| cluster.wait_caught_up(at));
            assert_eq!(queue(), before, "both keep their places");
            release(&clients, owner);
            let (next, after) = next.join().expect("no panic");
            assert_eq!(after, before[1..], "the next one wins only after the release");
            next
        });
    }
    release(&clients, owner);
    assert!(queue().is_empty());
}

#[test]
fn a_lock_keeps_its_owner_and_its_queue_while_leaders_are_killed() {
    fn lock(clients: &[Stub], lease: i64) -> Vec<u8> {
        queued(
            clients,
            &methods::ETCD_LOCK,
            &LockRequest { name: b"q".to_vec(), lease, ..LockRequest::default() },
        )
        .key
    }
    fn unlock(clients: &[Stub], key: Vec<u8>) {
        retried(clients, &methods::ETCD_UNLOCK, &UnlockRequest { key, ..UnlockRequest::default() });
    }
    pass_on_through_kills(lock, unlock);
}

#[test]
fn an_election_keeps_its_winner_and_its_candidates_while_leaders_are_killed() {
    fn campaign(clients: &[Stub], lease: i64) -> LeaderKey {
        let request = CampaignRequest { name: b"q".to_vec(), lease, ..CampaignRequest::default() };
        queued(clients, &methods::ETCD_CAMPAIGN, &request).take_leader()
    }
    fn proclaim_and_resign(clients: &[Stub], winner: LeaderKey) {
        let mut proclaim =
            ProclaimRequest { value: b"news".to_vec(), ..ProclaimRequest::default() };
        proclaim.set_leader(winner.clone());
        retried(clients, &methods::ETCD_PROCLAIM, &proclaim);
        let ask = LeaderRequest { name: b"q".to_vec(), ..LeaderRequest::default() };
        let elected = retried(clients, &methods::ETCD_LEADER, &ask).take_kv();
        assert_eq!((&elected.key, &elected.value), (&winner.key, &proclaim.value));
        let resign = ResignRequest { leader: Some(winner).into(), ..Default::default() };
        retried(clients, &methods::ETCD_RESIGN, &resign);
        assert!(call(&clients[0], &methods::ETCD_PROCLAIM, &proclaim).is_none(), "it has resigned");
    }
    pass_on_through_kills(campaign, proclaim_and_resign);
}

#[test]
fn a_waiter_that_gives_up_leaves_the_queue_unless_it_has_called_again() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    for lease in 1..=3 {
        grant(&clients, lease, 3_600);
    }
    let lock = |lease| {
        let request = LockRequest { name: b"q".to_vec(), lease, ..LockRequest::default() };
        ask(
            &clients[0],
            &methods::ETCD_LOCK.method,
            &request,
            CallOption::default().timeout(WAIT_TIMEOUT),
        )
        .expect("the call starts")
    };
    let wait_for_version = |key: &str, version| {
        let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
        wait_for(key, || {
            let found = retried(&clients, &methods::ETCD_RANGE, &range);
            (found.kvs.first().map_or(0, |kv| kv.version) == version).then_some(())
        });
    };
    let owner = block_on(lock(1)).expect("the lock is free");
    let leaves = lock(2);
    let first_call = lock(3);
    wait_for_version("q/2", 1);
    wait_for_version("q/3", 1);
    let second_call = lock(3);
    wait_for_version("q/3", 2);
    drop((first_call, leaves));
    wait_for_version("q/2", 0);
    retried(
        &clients,
        &methods::ETCD_UNLOCK,
        &UnlockRequest { key: owner.key, ..UnlockRequest::default() },
    );
    assert_eq!(block_on(second_call).expect("it kept its place").key, b"q/3");
}

#[test]
fn a_follower_shows_the_writes_that_it_has_acknowledged() {
    let cluster = Cluster::start_steady(3, &[]);
    let follower = [cluster.stub((cluster.leader() + 1) % 3)];
    let range = RangeRequest { key: b"k".to_vec(), serializable: true, ..RangeRequest::default() };
    for _ in 0..100 {
        let written =
            retried(&follower, &methods::ETCD_PUT, &put("k", "x", 0)).get_header().revision;
        assert!(retried(&follower, &methods::ETCD_RANGE, &range).get_header().revision >= written);
    }
}

#[test]
fn a_call_waits_for_a_leader() {
    // The wait has a limit, which a slow start can exceed. A call that doesn't wait fails every
    // time.
    let answer = wait_for("an answer to a call that came before the leader", || {
        let cluster = Cluster::start(3, &[]);
        cluster.kill(1);
        cluster.kill(2);
        wait_for("the loss of the leader", || {
            cluster.state(0).filter(|state| state.leader_id == 0)
        });
        let client = cluster.stub(0);
        let answer = ask(
            &client,
            &methods::ETCD_PUT.method,
            &put("k", "x", 0),
            CallOption::default().timeout(WAIT_TIMEOUT),
        );
        cluster.start_replica(1);
        block_on(answer.expect("the call starts")).ok()
    });
    assert_eq!(answer.get_header().revision, 2);
}

#[test]
fn an_observer_gets_each_proclaimed_value_and_then_the_next_leader() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let option = || CallOption::default().timeout(WAIT_TIMEOUT);
    let campaign = |lease| {
        grant(&clients, lease, 3_600);
        let request = CampaignRequest { name: b"q".to_vec(), lease, ..CampaignRequest::default() };
        queued(&clients, &methods::ETCD_CAMPAIGN, &request).take_leader()
    };
    let winner = campaign(1);
    let request = LeaderRequest { name: b"q".to_vec(), ..LeaderRequest::default() };
    let observer = cluster.stub(0);
    let mut stream = observer
        .server_streaming(&methods::ETCD_OBSERVE.method, &request, option())
        .expect("it starts");
    let mut next = || {
        block_on(stream.try_next())
            .expect("the replica runs")
            .expect("the stream is open")
            .take_kv()
    };
    let first = next();
    assert_eq!(first.key, winner.key);

    // Concurrent writes are applied together.
    let proclaim = ProclaimRequest { leader: Some(winner.clone()).into(), ..Default::default() };
    let start = |_| {
        ask(&clients[0], &methods::ETCD_PROCLAIM.method, &proclaim, option())
            .expect("the call starts")
    };
    let answers = block_on(futures::future::join_all((0..100).map(start)));
    let proclaimed = answers.iter().flatten().count() as i64;
    let resign = ResignRequest { leader: Some(winner.clone()).into(), ..Default::default() };
    retried(&clients, &methods::ETCD_RESIGN, &resign);
    let successor = campaign(2);

    let mut version = first.version;
    let mut seen = next();
    while seen.key == winner.key {
        version += 1;
        assert_eq!(seen.version, version);
        seen = next();
    }
    assert!(proclaimed > 0 && version >= first.version + proclaimed, "{version} of {proclaimed}");
    assert_eq!(seen.key, successor.key);
}
