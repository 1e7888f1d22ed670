//! A hostile cluster member with a valid certificate attacks two real replicas, with which it forms
//! the cluster. Everything invalid is refused and counted, no process ends, and the two replicas
//! keep accepting writes and agree.
//!
//! The test leaves out messages that Raft must believe, such as a higher term or entries of a
//! leader. Raft does not protect against a member that lies consistently. The tests of
//! `raft-driver` send such messages to copies of a replica.
//!
//! `RAFTGRID_HOSTILE_MESSAGES` sets the number of messages (the campaign `floods` sends more);
//! the default is 50,000.

use std::collections::BTreeMap;

use crate::harness::certs::{cluster_id, files, hello, pair, prepare, with_identity};
use crate::harness::{Cluster, WAIT_TIMEOUT, number_from_env, test_seed};
use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use protobuf::CodedOutputStream;
use raftgrid_base::SplitMix64;
use raftgrid_proto::limits::MESSAGE_BYTES_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::channel::{Proof, channel_to};
use raftgrid_rpc::grpcio::{CallOption, ChannelBuilder, Client, Error, RpcStatusCode, WriteFlags};
use raftgrid_rpc::methods::{self, Rpc};
use raftgrid_rpc::sink::OpenStream;
use raftgrid_rpc::tls::Tls;

const MESSAGES_DEFAULT: u64 = 50_000;
/// Raft messages between two writes.
const MESSAGES_PER_ROUND: u64 = 1_000;
const FRAME_MESSAGES: u64 = 50;
const HOSTILE: u64 = 3;
/// The driver refuses terms, indexes and entries above these limits.
const TERM_MAX: u64 = 1 << 62;
const INDEX_MAX: u64 = 1 << 62;
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The numbers of Raft's message types.
const APPEND: u64 = 3;
const APPEND_RESPONSE: u64 = 4;
const VOTE: u64 = 5;
const SNAPSHOT: u64 = 7;
const HEARTBEAT: u64 = 8;
const TIMEOUT_NOW: u64 = 14;
const TYPES: u64 = 19;
/// Types that are never sent between peers: hup, beat, propose, unreachable, snapshot status, check
/// quorum, transfer, read index and its answer.
const LOCAL: [u64; 9] = [0, 1, 2, 10, 11, 12, 13, 15, 16];

/// Generators for the contents of hostile messages.
trait Hostile {
    /// Returns fewer than `below` random bytes.
    fn short_bytes(&mut self, below: u64) -> Vec<u8>;
    /// Returns a small number, one near a power of two, or any number.
    fn number(&mut self) -> u64;
}

impl Hostile for SplitMix64 {
    fn short_bytes(&mut self, below: u64) -> Vec<u8> {
        (0..self.below(below)).map(|_| self.next_u64() as u8).collect()
    }

    fn number(&mut self) -> u64 {
        match self.below(3) {
            0 => self.below(300),
            1 => (1_u64 << self.below(64)).wrapping_add(self.below(3)).wrapping_sub(1),
            _ => self.next_u64(),
        }
    }
}

/// A Raft message by field number, encoded as raft-proto does. The entries are separate.
#[derive(Default)]
struct ForgedMessage {
    fields: BTreeMap<u32, u64>,
    /// (index, term, data) of the entries.
    entries: Vec<(u64, u64, Vec<u8>)>,
}

impl ForgedMessage {
    const TYPE: u32 = 1;
    const TO: u32 = 2;
    const FROM: u32 = 3;
    const TERM: u32 = 4;
    const LOG_TERM: u32 = 5;
    const INDEX: u32 = 6;
    const ENTRIES: u32 = 7;
    const COMMIT: u32 = 8;
    const REJECT: u32 = 10;
    const REJECT_HINT: u32 = 11;
    const REQUEST_SNAPSHOT: u32 = 13;

    fn new(kind: u64, to: u64) -> Self {
        Self::default()
            .with(Self::TYPE, kind)
            .with(Self::TO, to)
            .with(Self::FROM, HOSTILE)
            .with(Self::TERM, 1)
    }

    fn with(mut self, field: u32, value: u64) -> Self {
        self.fields.insert(field, value);
        self
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = CodedOutputStream::vec(&mut bytes);
        let fits = "writing to a vector cannot fail";
        for (field, value) in &self.fields {
            out.write_uint64(*field, *value).expect(fits);
        }
        for (index, term, data) in &self.entries {
            let mut entry = Vec::new();
            let mut inner = CodedOutputStream::vec(&mut entry);
            inner.write_uint64(2, *term).expect(fits);
            inner.write_uint64(3, *index).expect(fits);
            inner.write_bytes(4, data).expect(fits);
            inner.flush().expect(fits);
            drop(inner);
            out.write_bytes(Self::ENTRIES, &entry).expect(fits);
        }
        out.flush().expect(fits);
        drop(out);
        bytes
    }
}

/// Generates a Raft message for `to`. Also returns whether the driver must refuse it in any state.
fn raft_message(rng: &mut SplitMix64, to: u64) -> (Vec<u8>, bool) {
    let kind = rng.below(TYPES);
    let forged = ForgedMessage::new(kind, to);
    let forged = match rng.below(12) {
        0 => return (rng.short_bytes(300), true),
        1 => {
            // A valid message that loses one bit or its end. It claims to be from another node, so
            // that it is refused even if the change does no harm.
            let mut bytes = randomized(rng, forged)
                .with(ForgedMessage::FROM, 9)
                .with(ForgedMessage::REJECT_HINT, 0)
                .encode();
            let at = rng.below(bytes.len() as u64) as usize;
            if rng.below(2) == 0 {
                bytes.truncate(at);
                return (bytes, true);
            }
            // One flipped bit cannot turn sender 9 into 3, so the message still has a wrong sender.
            bytes[at] ^= 1 << rng.below(8);
            return (bytes, false);
        }
        // The message claims to be from another node than the stream's sender.
        2 | 3 => {
            let from = [0, 1, 2, 4, 9, u64::MAX][rng.below(6) as usize];
            randomized(rng, forged.with(ForgedMessage::FROM, from))
        }
        4 => {
            let other = if to == 1 { 2 } else { 1 };
            let receiver = [0, other, HOSTILE, 9][rng.below(4) as usize];
            randomized(rng, forged.with(ForgedMessage::TO, receiver))
        }
        5 => forged.with(
            ForgedMessage::TERM,
            [0, TERM_MAX + 1 + rng.below(9), u64::MAX][rng.below(3) as usize],
        ),
        // Indexes that no log reaches, also as the commit index.
        6 => {
            let field = [ForgedMessage::INDEX, ForgedMessage::COMMIT, ForgedMessage::REJECT_HINT]
                [rng.below(3) as usize];
            forged.with(field, INDEX_MAX + 1 + rng.below(u64::MAX - INDEX_MAX))
        }
        7 => ForgedMessage::new(LOCAL[rng.below(9) as usize], to)
            .with(ForgedMessage::INDEX, rng.below(99)),
        8 => invalid_append(rng, to),
        9 => match rng.below(3) {
            0 => ForgedMessage::new(TIMEOUT_NOW, to),
            1 => ForgedMessage::new(APPEND_RESPONSE, to)
                .with(ForgedMessage::REQUEST_SNAPSHOT, 1 + rng.below(99)),
            _ => ForgedMessage::new(SNAPSHOT, to),
        },
        // A message of an old term. Raft ignores it, so the driver need not refuse it. Only its
        // contents are hostile.
        10 => {
            let kind = [VOTE, HEARTBEAT, APPEND_RESPONSE][rng.below(3) as usize];
            let forged = ForgedMessage::new(kind, to)
                .with(ForgedMessage::INDEX, rng.below(1 << 40))
                .with(ForgedMessage::LOG_TERM, 1);
            let forged = forged
                .with(ForgedMessage::COMMIT, rng.below(1 << 40))
                .with(ForgedMessage::REJECT, rng.below(2));
            return (forged.encode(), false);
        }
        _ => randomized(rng, forged).with(ForgedMessage::TERM, 0),
    };
    (forged.encode(), true)
}

/// Sets the term and all indexes to random numbers.
fn randomized(rng: &mut SplitMix64, forged: ForgedMessage) -> ForgedMessage {
    let fields = [
        ForgedMessage::LOG_TERM,
        ForgedMessage::INDEX,
        ForgedMessage::COMMIT,
        ForgedMessage::REJECT_HINT,
        ForgedMessage::REQUEST_SNAPSHOT,
    ];
    fields.into_iter().fold(forged.with(ForgedMessage::TERM, rng.number()), |forged, field| {
        forged.with(field, rng.number())
    })
}

/// Returns an append without an anchor, with a gap, with falling or future terms, or too large.
fn invalid_append(rng: &mut SplitMix64, to: u64) -> ForgedMessage {
    let anchored = ForgedMessage::new(APPEND, to)
        .with(ForgedMessage::INDEX, 5)
        .with(ForgedMessage::LOG_TERM, 1);
    let entry = |index, term| (index, term, b"x".to_vec());
    let kinds = if rng.below(200) == 0 { 5 } else { 4 };
    let (mut forged, entries) = match rng.below(kinds) {
        0 => (
            ForgedMessage::new(APPEND, to).with(ForgedMessage::INDEX, 1 + rng.below(99)),
            vec![entry(6, 1)],
        ),
        1 => (anchored, vec![entry(7 + rng.below(9), 1)]),
        2 => (anchored, vec![entry(6, 1), entry(6, 1)]),
        3 => (anchored, vec![entry(6, 2 + rng.below(9))]),
        _ => (anchored, vec![(6, 1, vec![1; ENTRY_BYTES_MAX + 1])]),
    };
    forged.entries = entries;
    forged
}

struct Attacker {
    cluster_id: String,
    /// A connection to the Raft port of each victim, by node.
    victims: BTreeMap<u64, Client>,
    /// The same without a limit on the size of a message.
    unbounded: BTreeMap<u64, Client>,
    rng: SplitMix64,
}

/// What was sent.
#[derive(Default, Debug)]
struct Tally {
    messages: u64,
    must_refuse: u64,
    calls: u64,
    /// Streams that must be refused because of their hello.
    wrong_hellos: u64,
    codes: BTreeMap<String, u64>,
}

impl Attacker {
    fn new(cluster: &Cluster, dir: &std::path::Path) -> Self {
        let env = raftgrid_rpc::environment("hostile");
        let logger = raftgrid_telemetry::silent();
        let tls = Tls::load(files(dir, HOSTILE), crate::harness::certs::CLUSTER, HOSTILE, logger)
            .expect("gridctl created them");
        let victims = cluster.replicas[..2].iter().map(|replica| {
            let proof = Some(Proof { tls: &tls, node_id: replica.node });
            (replica.node, Client::new(channel_to(&env, &replica.raft, proof)))
        });
        let victims = victims.collect();
        let unbounded = (0..2).map(|at| {
            let options = ChannelBuilder::new(env.clone()).use_local_subchannel_pool(true);
            let node = cluster.replicas[at].node;
            let options =
                with_identity(options, &dir.join("ca.pem"), pair(&files(dir, HOSTILE)), node);
            (node, Client::new(options.connect(&cluster.replicas[at].raft)))
        });
        Self {
            cluster_id: cluster_id(cluster),
            victims,
            unbounded: unbounded.collect(),
            rng: SplitMix64::new(test_seed()),
        }
    }

    fn hello(&self, to: u64) -> PeerHello {
        hello(&self.cluster_id, HOSTILE, to, 3)
    }

    /// Sends frames of Raft messages on one accepted stream. Invalid messages do not end the
    /// stream.
    fn send_raft_messages(&mut self, to: u64, count: u64, tally: &mut Tally) {
        let client = self.victims[&to].clone();
        let option = CallOption::default();
        let (mut sender, receiver) =
            client.open_upload(&methods::PEER_RAFT.method, option).expect("started");
        let mut left = count;
        let mut first = Some(self.hello(to));
        while left > 0 {
            let mut frame = RaftFrame::new();
            if let Some(hello) = first.take() {
                frame.set_hello(hello);
            }
            let mut bytes = 0;
            for _ in 0..FRAME_MESSAGES.min(left) {
                let (message, must_refuse) = raft_message(&mut self.rng, to);
                bytes += message.len();
                frame.mut_messages().push(message);
                tally.messages += 1;
                tally.must_refuse += u64::from(must_refuse);
                left -= 1;
                if bytes > ENTRY_BYTES_MAX {
                    break;
                }
            }
            block_on(sender.send((frame, WriteFlags::default()))).expect("the stream stays open");
        }
        // The answer may arrive before the call notices that it has closed its side.
        let _ = block_on(sender.close());
        block_on(receiver).expect("the stream ends without an error");
    }

    /// Opens a stream with `message` as its first message. Returns the status with which it ends.
    fn stream<Req: protobuf::Message, Resp: protobuf::Message + Unpin>(
        client: &Client,
        rpc: &Rpc<Req, Resp>,
        message: Req,
        tally: &mut Tally,
    ) -> RpcStatusCode {
        let option = CallOption::default().timeout(WAIT_TIMEOUT);
        let (mut sender, receiver) = client.open_upload(&rpc.method, option).expect("started");
        if block_on(sender.send((message, WriteFlags::default()))).is_ok() {
            let _ = block_on(sender.close());
        }
        count_status(block_on(receiver).map(|_| ()), tally)
    }

    /// Returns a hello with one error, or none.
    fn wrong_hello(&mut self, to: u64) -> Option<PeerHello> {
        let mut hello = self.hello(to);
        match self.rng.below(6) {
            0 => return None,
            1 => hello.set_cluster_id(format!("{}x", self.cluster_id)),
            2 => hello.set_to_node([0, HOSTILE, 9][self.rng.below(3) as usize]),
            // The certificate is that of node 3.
            3 => hello.set_from_node([0, 1, 2, 4, u64::MAX][self.rng.below(5) as usize]),
            4 => hello.set_store_uuid(vec![9; 16]),
            _ => hello.set_store_uuid(self.rng.short_bytes(40)),
        }
        Some(hello)
    }

    /// Makes one of the calls that carry no Raft messages, broken in one of many ways.
    fn call(&mut self, to: u64, tally: &mut Tally) {
        tally.calls += 1;
        let right = self.rng.below(3) != 0;
        let hello = if right { Some(self.hello(to)) } else { self.wrong_hello(to) };
        tally.wrong_hellos += u64::from(!right);
        let rng = &mut self.rng;
        let code = match rng.below(6) {
            0 => {
                let chunk = random_snapshot_chunk(rng, hello);
                Self::stream(&self.victims[&to], &methods::PEER_SNAPSHOT, chunk, tally)
            }
            1 => {
                let mut request =
                    SnapshotProgressRequest { hello: hello.into(), ..Default::default() };
                request.index = rng.number();
                request.term = rng.number();
                request.set_snapshot("../x".to_owned());
                self.unary(to, &methods::PEER_SNAPSHOT_PROGRESS, &request, tally)
            }
            2 => {
                let chunk = random_fragment_chunk(rng, hello);
                Self::stream(&self.victims[&to], &methods::PEER_PUT_FRAGMENT, chunk, tally)
            }
            3 => {
                let mut request = GetFragmentRequest::new();
                request.hello = hello.into();
                request.artifact_id = rng.number();
                request.set_fragment(rng.next_u64());
                let option = CallOption::default().timeout(WAIT_TIMEOUT);
                let got = self.victims[&to].server_streaming(
                    &methods::PEER_GET_FRAGMENT.method,
                    &request,
                    option,
                );
                count_status(
                    block_on(got.expect("started").try_collect::<Vec<_>>()).map(|_| ()),
                    tally,
                )
            }
            4 => {
                let request = random_forwarded_call(rng, hello);
                self.unary(to, &methods::PEER_FORWARD, &request, tally)
            }
            _ => {
                // The message is too large, so gRPC ends the call before the hello is checked.
                tally.wrong_hellos -= u64::from(!right);
                let mut frame = RaftFrame::new();
                frame.hello = hello.into();
                frame.mut_messages().push(vec![7; MESSAGE_BYTES_MAX + 1]);
                Self::stream(&self.unbounded[&to], &methods::PEER_RAFT, frame, tally)
            }
        };
        assert!(
            right
                || code == RpcStatusCode::FAILED_PRECONDITION
                || code == RpcStatusCode::RESOURCE_EXHAUSTED,
            "{code}"
        );
    }

    fn unary<Req: protobuf::Message, Resp: protobuf::Message + Unpin>(
        &self,
        to: u64,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        tally: &mut Tally,
    ) -> RpcStatusCode {
        let option = CallOption::default().timeout(WAIT_TIMEOUT);
        count_status(self.victims[&to].unary_call(&rpc.method, request, option).map(|_| ()), tally)
    }
}

fn random_snapshot_chunk(rng: &mut SplitMix64, hello: Option<PeerHello>) -> SnapshotChunk {
    let mut chunk =
        SnapshotChunk { hello: hello.into(), message: rng.short_bytes(99), ..Default::default() };
    chunk.index = rng.number();
    chunk.term = rng.number();
    chunk.offset = 1 + rng.number() / 2;
    chunk.set_file(
        ["../../escape", "/etc/passwd", "", "a", "\u{0}"][rng.below(5) as usize].to_owned(),
    );
    chunk.set_data(rng.short_bytes(999));
    chunk.set_snapshot("n".repeat(rng.below(5_000) as usize));
    chunk.set_resumed(rng.below(2) == 0);
    chunk
}

fn random_fragment_chunk(rng: &mut SplitMix64, hello: Option<PeerHello>) -> FragmentChunk {
    let mut chunk = FragmentChunk { hello: hello.into(), ..Default::default() };
    chunk.artifact_id = rng.number();
    chunk.offset = rng.number();
    chunk.total_bytes = rng.number();
    chunk.set_fragment(rng.next_u64());
    chunk.set_digest(rng.short_bytes(40));
    chunk.set_data(rng.short_bytes(999));
    chunk
}

fn random_forwarded_call(rng: &mut SplitMix64, hello: Option<PeerHello>) -> ForwardRequest {
    let mut request = ForwardRequest { hello: hello.into(), ..Default::default() };
    let methods = [
        "/raftgrid/Propose",
        "/raftgrid.v1.PeerService/Propose",
        "/raftgrid.v1.TaskService/SubmitTask",
        "",
        "/",
    ];
    request.set_method(methods[rng.below(5) as usize].to_owned());
    request.set_request(rng.short_bytes(400));
    request.mut_identity().set_principal("root".to_owned());
    request
}

fn count_status(ended: Result<(), Error>, tally: &mut Tally) -> RpcStatusCode {
    let code = match ended {
        Ok(()) => RpcStatusCode::OK,
        Err(Error::RpcFailure(status)) => status.code(),
        Err(other) => panic!("{other}"),
    };
    // The victim must not have ended or hang.
    assert!(
        !matches!(code, RpcStatusCode::UNAVAILABLE | RpcStatusCode::DEADLINE_EXCEEDED),
        "{code}"
    );
    *tally.codes.entry(code.to_string()).or_default() += 1;
    code
}

/// Returns the number of messages that a replica dropped, and of streams that it refused.
fn refusals(cluster: &Cluster, at: usize) -> (f64, f64) {
    let seen = cluster.metrics(at);
    let dropped =
        seen.0.lines().filter(|line| line.starts_with("raftgrid_peer_messages_dropped_total{"));
    let dropped = dropped.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
    (dropped, seen.value("raftgrid_peer_streams_refused_total"))
}

#[test]
fn a_hostile_member_with_a_certificate_harms_no_replica() {
    let messages = number_from_env("RAFTGRID_HOSTILE_MESSAGES", MESSAGES_DEFAULT);
    let (cluster, dir) = prepare(3);
    for at in 0..2 {
        cluster.start_replica(at);
    }
    cluster.leader();
    let mut attacker = Attacker::new(&cluster, &dir);
    let mut tally = Tally::default();
    let before = [refusals(&cluster, 0), refusals(&cluster, 1)];
    let mut written = Vec::new();
    while tally.messages < messages {
        for to in [1, 2] {
            attacker.send_raft_messages(to, MESSAGES_PER_ROUND / 2, &mut tally);
            for _ in 0..5 {
                attacker.call(to, &mut tally);
            }
        }
        let mut request = SubmitTaskRequest::new();
        request.set_task_type("command".to_owned());
        request.set_task_data(br#"{"argv":["true"]}"#.to_vec());
        let answer = cluster.client().submit_task(request).expect("the two replicas accept writes");
        written.push(answer.get_task_id().to_owned());
    }
    for at in 0..2 {
        cluster.wait_caught_up(at);
    }
    let client = cluster.client();
    for task in written.iter().step_by(written.len().div_ceil(50)) {
        client.get_task(task).expect("an acknowledged task exists");
    }
    let after = [refusals(&cluster, 0), refusals(&cluster, 1)];
    let dropped: f64 = after.iter().zip(&before).map(|(after, before)| after.0 - before.0).sum();
    let refused: f64 = after.iter().zip(&before).map(|(after, before)| after.1 - before.1).sum();
    println!(
        "{tally:?}; {dropped} messages dropped, {refused} streams refused, {} tasks submitted",
        written.len()
    );
    assert!(dropped >= tally.must_refuse as f64, "{dropped} of {} were dropped", tally.must_refuse);
    assert_eq!(
        refused, tally.wrong_hellos as f64,
        "each stream with a wrong hello is counted, and no other"
    );
    for at in 0..2 {
        assert!(cluster.exit_status(at).is_none(), "replica {at} ended");
        let log = std::fs::read_to_string(cluster.log(at)).expect("it logs");
        assert!(!log.contains("panicked"), "{log}");
    }
}
