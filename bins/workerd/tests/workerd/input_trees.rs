//! Inputs that are trees, and their cache.

use std::path::Path;

use raftgrid_proto::exit_code;
use raftgrid_proto::v1::Task;
use raftgrid_worker::executor::{StopReason, StopSignal};
use raftgrid_worker::host::Host;

use crate::bench::{Bench, bench, bench_with};
use crate::harness::*;

fn reader(epoch: u64, artifact: &str, line: &str) -> Task {
    let data = serde_json::json!({"argv": ["sh", "-c", line], "inputs": {"data": artifact}});
    task(epoch, "command", &data.to_string())
}

fn entries(bench: &Bench) -> Vec<std::path::PathBuf> {
    let all = std::fs::read_dir(bench.folder.path().join("inputs")).expect("it exists");
    all.flatten().map(|entry| entry.path()).collect()
}

/// Stops a fetch that has the file `a`, and waits for `b`.
fn interrupt_a_fetch(bench: &mut Bench) {
    let store = &bench.control_plane.store;
    store.push("set", &[("a", "first"), ("b", "second")]);
    store.0.lock().withheld = Some(b"second".to_vec());
    let lease = bench.launch(reader(1, "set", "true"));
    let has_a =
        |entry: &Path| std::fs::read(entry.join("content/data/a")).is_ok_and(|it| it == b"first");
    bench.control_plane.wait("a file", |_| entries(bench).iter().any(|it| has_a(it)).then_some(()));
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Revoked);
    assert_ne!(bench.exit().code, 0);
    bench.control_plane.store.0.lock().withheld = None;
}

#[test]
fn a_new_version_of_an_input_fetches_only_what_no_unchanged_copy_has() {
    let mut bench = bench();
    let store = &bench.control_plane.clone().store;
    store.push("v1", &[("a", "same"), ("in/b", "old"), ("link", "->in/b")]);
    store.push("v2", &[("moved", "same"), ("in/b", "new")]);
    store.push("v3", &[("c", "new"), ("d", "same")]);
    assert!(bench.run(reader(1, "v1", "cat data/a data/link")).log.starts_with("sameold"));
    let change = "cat data/moved data/in/b; chmod u+w data/in/b; printf bad > data/in/b";
    let changed = bench.run(reader(2, "v2", change));
    assert!(changed.code == 1 && changed.log.starts_with("samenew"), "{changed:?}");
    assert!(bench.run(reader(3, "v3", "cat data/c data/d")).log.starts_with("newsame"));
    assert_eq!([store.reads("same"), store.reads("new")], [1, 2]);
}

#[test]
fn an_interrupted_input_continues_also_in_the_next_worker() {
    let mut bench = bench();
    interrupt_a_fetch(&mut bench);
    let mut bench = bench.restart();
    assert!(bench.run(reader(2, "set", "cat data/a data/b")).log.starts_with("firstsecond"));
    assert_eq!((bench.control_plane.store.reads("first"), entries(&bench).len()), (1, 1));
}

#[test]
fn an_interrupted_input_counts_in_the_size_of_the_cache() {
    let mut bench = bench_with(|config| config.cache_bytes = 0);
    interrupt_a_fetch(&mut bench);
    bench.control_plane.store.push("other", &[("c", "third")]);
    assert_eq!(bench.run(reader(2, "other", "true")).code, 0);
    assert!(entries(&bench).iter().all(|entry| !entry.join("content/data/a").exists()));
}

#[test]
fn an_input_with_a_link_that_leaves_it_is_refused() {
    let mut bench = bench();
    bench.control_plane.store.push("set", &[("a/up", "->../..")]);
    let exit = bench.run(reader(1, "set", "true"));
    assert_eq!((exit.code, entries(&bench).len()), (exit_code::DATA, 0), "{exit:?}");
    assert!(format!("{exit:?}").contains("its link `a/up` leads out of it"), "{exit:?}");
}
