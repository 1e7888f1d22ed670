//! The etcd API, KvService, Example, `job.kv` and `gridctl kv` are views of the same keys.

use std::process::Command;

use raftgrid_proto::etcd::{PutRequest, RangeRequest};
use raftgrid_proto::v1::{AddRequest, AddResponse, GetRequest, GetResponse};
use raftgrid_rpc::grpcio::MethodType;
use raftgrid_rpc::methods::{ETCD_PUT, ETCD_RANGE, Rpc, at};
use raftgrid_rpc::rule::{Need, Rule};

use crate::etcd::retried;
use crate::harness::{Cluster, program, wait_for};

static EXAMPLE_ADD: Rpc<AddRequest, AddResponse> = Rpc {
    method: at(MethodType::Unary, "/Example/Add"),
    aliases: &[],
    rule: Rule { need: Need::Open, audited: false },
};
static EXAMPLE_GET: Rpc<GetRequest, GetResponse> = Rpc {
    method: at(MethodType::Unary, "/Example/Get"),
    aliases: &[],
    rule: Rule { need: Need::Open, audited: false },
};

/// Returns the bytes that `gridctl kv` prints.
fn gridctl_kv(cluster: &Cluster, args: &[&str]) -> Vec<u8> {
    let mut command = Command::new(program("gridctl"));
    command.arg("kv").args(args).args(["--endpoints", &cluster.endpoints().join(",")]);
    let output = command.output().expect("gridctl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn each_api_reads_the_bytes_that_another_one_wrote() {
    let cluster = Cluster::start_steady(3, &[]);
    let stubs = cluster.stubs();
    let client = cluster.client();
    let range = RangeRequest { key: b"k".to_vec(), ..RangeRequest::default() };
    let get = GetRequest { key: "k".to_owned(), linearizable: true, ..GetRequest::default() };
    let all_read = |value: &[u8]| {
        let etcd = retried(&stubs, &ETCD_RANGE, &range).kvs[0].clone();
        assert!(etcd.value == value, "the etcd API");
        let wanted = (etcd.value, etcd.mod_revision as u64);
        let example = retried(&stubs, &EXAMPLE_GET, &get);
        assert!((example.data, example.revision) == wanted, "Example");
        assert!(client.kv_get("k").expect("a majority runs") == Some(wanted), "KvService");
        assert!(gridctl_kv(&cluster, &["get", "k"]) == value, "gridctl");
    };
    // The longest value is out of line.
    for length in [0, 300_000, 256] {
        let value =
            |first: usize| -> Vec<u8> { (0..=u8::MAX).cycle().skip(first).take(length).collect() };
        retried(
            &stubs,
            &ETCD_PUT,
            &PutRequest { key: b"k".to_vec(), value: value(0), ..PutRequest::default() },
        );
        all_read(&value(0));
        client.kv_put("k", &value(1), "").expect("a majority runs");
        all_read(&value(1));
        retried(
            &stubs,
            &EXAMPLE_ADD,
            &AddRequest { key: "k".to_owned(), data: value(2), ..AddRequest::default() },
        );
        all_read(&value(2));
        let file = cluster.dir.path().join("value");
        std::fs::write(&file, value(3)).expect("the directory is writable");
        gridctl_kv(&cluster, &["put", "k", &format!("@{}", file.display())]);
        all_read(&value(3));
    }
    client.kv_put("k", b"\xff\x00", "").expect("a majority runs");
    let printed = gridctl_kv(&cluster, &["get", "k", "--output", "json"]);
    let json: serde_json::Value = serde_json::from_slice(&printed).expect("JSON");
    assert_eq!((json["value"].as_str(), json["value_hex"].as_str()), (None, Some("ff00")));
    gridctl_kv(&cluster, &["rm", "k"]);
    assert_eq!(retried(&stubs, &ETCD_RANGE, &range).count, 0);
}

/// Writes each value back in reverse, after its revision. The task stays, so that its keys do.
const REVERSE: &str = "
import sys, raftgrid
job = raftgrid.init()
for key in sys.argv[1:]:
    value = job.kv.wait(key, 60)
    job.kv.put(key + '/reversed', value.revision.to_bytes(8, 'big') + value.data[::-1])
job.kv.wait('end', 60)
";

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_task_and_a_client_of_etcd_see_the_same_bytes() {
    let mut cluster = Cluster::start(1, &["--bootstrap"]);
    cluster.start_worker("worker");
    let stubs = cluster.stubs();
    let get = |key: &str| {
        let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
        wait_for(key, || retried(&stubs, &ETCD_RANGE, &range).kvs.pop())
    };
    let keys = ["empty", "inline", "out-of-line"];
    let lengths = [0, 256, 300_000];
    let values = lengths.map(|length| (0..=u8::MAX).cycle().take(length).collect::<Vec<u8>>());
    for (key, value) in keys.into_iter().zip(values.clone()) {
        retried(&stubs, &ETCD_PUT, &PutRequest { key: key.into(), value, ..PutRequest::default() });
    }
    let data = serde_json::json!({"code": REVERSE, "args": keys}).to_string();
    let (code, _, errors) = cluster
        .gridctl(&["task", "run", "-d", "--type", "python", "--id", "reverse", "--data", &data]);
    assert_eq!(code, 0, "{errors}");
    for (key, value) in keys.into_iter().zip(values) {
        let wanted: Vec<u8> = get(key)
            .mod_revision
            .to_be_bytes()
            .into_iter()
            .chain(value.into_iter().rev())
            .collect();
        assert!(get(&format!("{key}/reversed")).value == wanted, "{key}");
    }
    retried(&stubs, &ETCD_PUT, &PutRequest { key: b"end".to_vec(), ..PutRequest::default() });
}
