//! `raftgrid-bench` still starts a cluster and measures it. No figure decides anything.

use std::process::Command;

#[test]
fn a_short_run_of_keys_prints_a_row_for_each_job() {
    let line =
        "--output json keys --etcd none --only put,get,stream --clients 1 --rounds 1 --time 100ms";
    let output = Command::new(env!("CARGO_BIN_EXE_raftgrid-bench"))
        .args(line.split(' '))
        .output()
        .expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let rows: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).expect("a list");
    assert_eq!(Vec::from_iter(rows.iter().map(|row| &row["job"])), ["put", "get", "stream"]);
}
