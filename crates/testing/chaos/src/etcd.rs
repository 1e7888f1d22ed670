//! Runs the same test with etcd: the same faults, proxies and checkers. This shows that the checks
//! are fair. It isn't part of `make chaos`; use `raftgrid-chaos --etcd /usr/bin/etcd`.
//!
//! The clients use etcd's JSON gateway. A put is a write, a transaction is a compare-and-swap, and
//! a range request for one key is a linearizable read. The revision is the position, and the
//! revision of the last modification is the version. Each call is made only once, because etcd has
//! no request ids.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use raftgrid_proto::v1::StateResponse;
use raftgrid_simulator::linearizability::{Answer, Done, Kind, Op, Outcome, Value};
use serde_json::{Value as Json, json};

use crate::limits::{KEYS_AT_ONCE, OPS_PER_KEY, READ_TIMEOUT, STATE_TIMEOUT};
use crate::load_state::Shared;
use crate::random::Rng;
use raftgrid_local_cluster::spec::ReplicaSpec;

/// Sends one request. Every status but 200 is an error.
fn call(endpoint: &str, path: &str, body: &Json, timeout: Duration) -> Result<Json> {
    let address: SocketAddr = endpoint.parse().context("invalid address")?;
    let mut stream = TcpStream::connect_timeout(&address, timeout).context("failed to connect")?;
    stream.set_read_timeout(Some(timeout)).context("failed to set a timeout")?;
    let body = body.to_string();
    let head = format!(
        "POST {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(format!("{head}{body}").as_bytes()).context("failed to send the request")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).context("failed to read the answer")?;
    let (head, body) = text.split_once("\r\n\r\n").context("incomplete answer")?;
    if head.split_whitespace().nth(1) != Some("200") {
        bail!("refused: {body}");
    }
    serde_json::from_str(body).context("failed to decode the answer")
}

fn number(json: &Json) -> Option<u64> {
    json.as_str().and_then(|text| text.parse().ok()).or_else(|| json.as_u64())
}

/// Returns the command line of a member.
pub fn command(program: &Path, instances: &[ReplicaSpec], at: usize) -> Command {
    let mut command = Command::new(program);
    command.args(instances[at].etcd_arguments(instances));
    command.args(["--heartbeat-interval", "20", "--election-timeout", "200"]);
    command
}

/// Returns a member's state, as far as the harness needs it.
pub fn state(instance: &ReplicaSpec) -> Option<StateResponse> {
    let status =
        call(&instance.client, "/v3/maintenance/status", &json!({}), STATE_TIMEOUT).ok()?;
    let leader = number(&status["leader"])?;
    let own = number(&status["header"]["member_id"])?;
    let mut state = StateResponse::new();
    state.set_node_id(instance.node);
    state.set_leader_id(leader);
    state.set_term(number(&status["raftTerm"])?);
    state.set_role(if leader == own { "leader" } else { "follower" }.to_owned());
    Some(state)
}

/// Runs a client until the load ends.
pub fn client(shared: &Shared, mut rng: Rng, client: u32) {
    while !shared.stopping() {
        let base = shared.next_op() / OPS_PER_KEY;
        let key = format!("reg-{}", base + rng.below(KEYS_AT_ONCE));
        let tag = shared.tag();
        let kind = match rng.below(10) {
            0..=2 => Kind::Write { tag },
            3 => Kind::Swap { expect: None, tag },
            4 => Kind::Swap { expect: Some(rng.between(tag.saturating_sub(20), tag)), tag },
            _ => Kind::Read,
        };
        let endpoint = rng.pick(&shared.endpoints.now()).clone();
        let invoked = shared.record.now();
        let result = execute(&endpoint, &key, kind);
        let at = shared.record.now();
        let outcome = result.map_or(Outcome::Unknown, |(answer, position, version)| {
            Outcome::Done(Done { at, answer, position, version })
        });
        if outcome != Outcome::Unknown && kind != Kind::Read {
            shared.record.ack(invoked);
        }
        shared.record.op(Op { client, key, kind, invoked, outcome });
        shared.pause();
    }
}

/// Executes an operation. Returns the answer, the revision, and the revision at which the read
/// value was written. After an error, the outcome is unknown.
fn execute(endpoint: &str, key: &str, kind: Kind) -> Result<(Answer, Option<u64>, Option<u64>)> {
    let encoded = BASE64_STANDARD.encode(key);
    let put = |tag: u64| json!({"key": encoded, "value": BASE64_STANDARD.encode(tag.to_string())});
    let answer = match kind {
        Kind::Write { tag } => call(endpoint, "/v3/kv/put", &put(tag), READ_TIMEOUT)?,
        Kind::Read | Kind::Seal => {
            call(endpoint, "/v3/kv/range", &json!({"key": encoded}), READ_TIMEOUT)?
        }
        Kind::Swap { expect, tag } => {
            let compare = match expect {
                None => {
                    json!({
                        "key": encoded,
                        "target": "CREATE",
                        "result": "EQUAL",
                        "create_revision": "0",
                    })
                }
                Some(tag) => {
                    let value = BASE64_STANDARD.encode(tag.to_string());
                    json!({"key": encoded, "target": "VALUE", "result": "EQUAL", "value": value})
                }
            };
            let body = json!({"compare": [compare], "success": [{"request_put": put(tag)}]});
            call(endpoint, "/v3/kv/txn", &body, READ_TIMEOUT)?
        }
    };
    let revision = number(&answer["header"]["revision"]);
    Ok(match kind {
        Kind::Write { .. } => (Answer::Accepted, revision, None),
        Kind::Swap { .. } if answer["succeeded"].as_bool() == Some(true) => {
            (Answer::Accepted, revision, None)
        }
        Kind::Swap { .. } => (Answer::Refused, revision, None),
        Kind::Read | Kind::Seal => {
            let found = &answer["kvs"][0];
            let tag = found["value"].as_str().and_then(|it| {
                String::from_utf8(BASE64_STANDARD.decode(it).ok()?).ok()?.parse().ok()
            });
            (Answer::Found(tag.map(Value::new)), revision, number(&found["mod_revision"]))
        }
    })
}
