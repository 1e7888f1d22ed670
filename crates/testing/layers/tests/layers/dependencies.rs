//! Checks the dependencies between crates, and that only certain crates use raft, RocksDB and gRPC.
//!
//! Each check is a function of the output of `cargo metadata`. So tests can call it with violations
//! and check that it finds them.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::source::metadata;

/// Each crate of the workspace, with the crates of the workspace that it may depend on. Every crate
/// may use `base`, and every crate that isn't pure may use `telemetry`. Dev-dependencies aren't
/// checked.
const ARROWS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("layers", &[]),
    ("store-tests", &[]),
    ("tcp-proxy", &[]),
    ("transport-proto", &[]),
    ("proto", &["transport-proto"]),
    ("telemetry", &[]),
    // Only programs load settings. `worker` and `replica-settings` declare some.
    ("config", &[]),
    // A crash point ends the process, so pure crates must not use it.
    ("crashpoint", &[]),
    ("os", &[]),
    ("state-machine", &["proto"]),
    ("aggregation", &["proto"]),
    ("controllers", &["state-machine", "proto"]),
    ("torchft-quorum", &["proto"]),
    ("raft-driver", &[]),
    ("store", &["raft-driver", "crashpoint"]),
    ("backup-files", &["os"]),
    ("recovery", &["crashpoint", "fragments", "proto", "raft-driver", "state-machine", "store"]),
    ("store-rocks", &["store"]),
    ("fragments", &["proto", "crashpoint", "os"]),
    // Reaches the cluster only through a trait.
    ("trees", &["proto", "fragments", "os"]),
    // Knows one folder, and nothing about the cluster.
    ("checkpoints", &["proto", "os", "trees"]),
    ("folder-simulator", &["proto", "checkpoints", "trees"]),
    ("worker", &["proto", "aggregation", "checkpoints", "config", "crashpoint", "os", "trees"]),
    (
        "replica",
        &[
            "trees",
            "raft-driver",
            "state-machine",
            "controllers",
            "aggregation",
            "fragments",
            "store",
            "proto",
            "crashpoint",
            "os",
        ],
    ),
    ("grpc", &[]),
    ("rpc", &["grpc", "proto", "os"]),
    // Implements the driver's `Transport`.
    ("transport", &["transport-proto", "grpc", "raft-driver", "store"]),
    // The simulator runs it, so it has neither RocksDB nor gRPC.
    ("embed-core", &["raft-driver", "store"]),
    (
        "embed",
        &[
            "backup-files",
            "embed-core",
            "grpc",
            "raft-driver",
            "store",
            "store-rocks",
            "transport",
            "transport-proto",
        ],
    ),
    ("client", &["proto", "rpc", "os", "trees"]),
    // Starts and stops compiled programs, and calls them to get their state.
    ("local-cluster", &["client", "os", "proto", "rpc", "terminal"]),
    // Implements the replica's `Peers`.
    ("peer-rpc", &["proto", "rpc", "raft-driver", "transport", "replica"]),
    // Gets rows from replica's trait `Reads`, and decodes them with the views of manifest.
    ("api", &["proto", "rpc", "replica", "state-machine", "torchft-quorum", "job-files", "os"]),
    // Forwards calls of torchft to the leader.
    ("torchft-lighthouse", &["proto", "rpc", "client", "torchft-quorum"]),
    // Serves data that its caller provides.
    ("http", &[]),
    // Translates HTTP to calls of the client port, and knows no method.
    ("http-api", &["proto", "rpc", "http"]),
    // Copies artifacts that its caller provides.
    ("mirror", &[]),
    // Knows nothing about calls. `controld` connects it to `api`.
    ("jwt", &["proto", "os"]),
    // Its results are only hints. The programs pass them to `transport` and `worker-rpc`.
    ("gossip", &["os"]),
    // Forwards calls of Python programs, with the retries of `client`.
    (
        "worker-rpc",
        &["proto", "aggregation", "grpc", "rpc", "client", "worker", "crashpoint", "os", "trees"],
    ),
    // Derives the configuration of each part of `controld`, and starts none.
    (
        "replica-settings",
        &[
            "config",
            "proto",
            "state-machine",
            "controllers",
            "raft-driver",
            "store",
            "rpc",
            "gossip",
            "worker",
            "worker-rpc",
            "replica",
            "transport",
            "jwt",
            "mirror",
        ],
    ),
    (
        "simulator",
        &[
            "embed-core",
            "raft-driver",
            "store",
            "recovery",
            "replica",
            "state-machine",
            "controllers",
            "aggregation",
            "worker",
            "fragments",
            "trees",
            "proto",
            "os",
        ],
    ),
    // Starts compiled programs, calls them as a client, opens their files after a power loss, and
    // uses the checkers of the simulator.
    (
        "chaos",
        &[
            "os",
            "proto",
            "rpc",
            "client",
            "simulator",
            "raft-driver",
            "state-machine",
            "store",
            "store-rocks",
            "crashpoint",
            "local-cluster",
            "tcp-proxy",
        ],
    ),
    ("terminal", &["client", "job-files", "os"]),
    (
        "commands",
        &[
            "backup",
            "checkpoints",
            "client",
            "config",
            "os",
            "fragments",
            "job-files",
            "local-cluster",
            "mirror",
            "trees",
            "proto",
            "recovery",
            "rpc",
            "state-machine",
            "store",
            "store-rocks",
            "terminal",
        ],
    ),
    ("job-files", &["config", "proto"]),
    (
        "backup",
        &[
            "backup-files",
            "client",
            "config",
            "os",
            "fragments",
            "proto",
            "recovery",
            "state-machine",
            "store",
            "store-rocks",
            "terminal",
        ],
    ),
    ("fake-replica", &["os", "proto", "rpc", "api", "replica", "state-machine"]),
    // Calls each reader of outside bytes.
    (
        "fuzz",
        &[
            "proto",
            "rpc",
            "state-machine",
            "controllers",
            "aggregation",
            "fragments",
            "trees",
            "backup-files",
            "gossip",
            "http",
            "http-api",
            "job-files",
            "worker",
            "fake-replica",
        ],
    ),
];

/// Programs. They may use every crate of the workspace, but none of the libraries in [`ONLY_HERE`].
const PROGRAMS: &[&str] = &["controld", "workerd", "gridctl", "raftgrid-benches"];

/// Crates for tests only. No program may link them.
const NEVER_LINKED: &[&str] = &["chaos", "tcp-proxy", "fake-replica", "fuzz"];

/// Libraries, with the only crates that may use them.
const ONLY_HERE: &[(&str, &[&str])] = &[
    ("raft", &["raft-driver"]),
    ("raft-proto", &["raft-driver"]),
    ("rocksdb", &["store-rocks"]),
    ("librocksdb-sys", &["store-rocks"]),
    ("grpcio", &["grpc", "rpc", "client", "transport", "peer-rpc", "api", "worker-rpc"]),
    ("grpcio-sys", &[]),
    ("grpcio-health", &["api"]),
    // One crate checks certificates, one checks JWTs, one checks datagrams, and one hashes files.
    ("ring", &["grpc", "rpc", "jwt", "gossip", "os"]),
    ("blake3", &["aggregation", "os"]),
    ("foca", &["gossip"]),
    ("jsonwebtoken", &["jwt"]),
    ("rustls-webpki", &["grpc"]),
    ("protobuf-build", &["proto", "transport-proto"]),
    // Only the mirror connects to an object store, and only `jwt` to an identity provider.
    ("object_store", &["mirror"]),
    ("reqwest", &["mirror", "jwt"]),
    // gRPC has its own TLS.
    ("rustls", &["mirror", "jwt", "http-api"]),
    // Only one crate encodes artifacts.
    ("reed-solomon-simd", &["fragments"]),
];

/// Crates without clocks, threads, sockets, files, random numbers and logging.
const PURE: &[&str] = &[
    "base",
    "transport-proto",
    "proto",
    "state-machine",
    "controllers",
    "aggregation",
    "torchft-quorum",
];
/// Libraries that pure crates may use.
const PURE_LIBRARIES: &[&str] = &[
    "protobuf",
    "protobuf-build",
    "bytes",
    "sha2",
    "thiserror",
    "libm",
    "safetensors",
    "serde",
    "serde_json",
];

/// Further libraries of one pure crate. Calendars and time zones are data. `clippy.toml` forbids
/// the clock of `chrono`.
const PURE_EXTRA: &[(&str, &[&str])] = &[
    ("controllers", &["chrono", "chrono-tz", "croner"]),
    ("aggregation", &["blake3"]),
    ("state-machine", &["twox-hash"]),
];

/// Removes the prefix `raftgrid-`.
fn short(name: &str) -> &str {
    name.strip_prefix("raftgrid-").unwrap_or(name)
}

/// Returns the normal and build dependencies of each crate in the output of `cargo metadata`.
fn dependencies(metadata: &Value) -> BTreeMap<String, Vec<String>> {
    let packages = metadata["packages"].as_array().expect("metadata lists packages");
    let counted = |dependency: &&Value| dependency["kind"].as_str() != Some("dev");
    let name = |value: &Value| value["name"].as_str().expect("it has a name").to_owned();
    let all = |package: &Value| {
        let list = package["dependencies"].as_array().expect("it lists dependencies");
        list.iter().filter(counted).map(name).collect()
    };
    packages.iter().map(|package| (name(package), all(package))).collect()
}

fn breaches_of_crate(name: &str, dependencies: &[String], ours: &[&str]) -> Vec<String> {
    let krate = short(name);
    let program = PROGRAMS.contains(&name);
    let arrows = ARROWS.iter().find(|(from, _)| *from == krate).map(|(_, to)| *to);
    if arrows.is_none() && !program {
        return vec![format!("{name} is not in ARROWS: add it there and to crates/README.md")];
    }
    let mut breaches = Vec::new();
    for dependency in dependencies {
        let target = short(dependency);
        let pure = PURE.contains(&krate);
        if NEVER_LINKED.contains(&target) && !NEVER_LINKED.contains(&krate) {
            breaches.push(format!("{name} must not link {dependency}: it is a test harness"));
            continue;
        }
        if ours.contains(&dependency.as_str()) {
            let facade = target == "base" || (target == "telemetry" && !pure);
            if !program && !facade && !arrows.unwrap_or_default().contains(&target) {
                breaches.push(format!("{name} must not know {dependency}"));
            }
            continue;
        }
        if let Some((_, only)) = ONLY_HERE.iter().find(|(library, _)| library == dependency)
            && !only.contains(&krate)
        {
            breaches.push(format!("{name} must not know {dependency}: only {only:?} may"));
        }
        let extra =
            PURE_EXTRA.iter().any(|(of, list)| *of == krate && list.contains(&dependency.as_str()));
        if pure && !extra && !PURE_LIBRARIES.contains(&dependency.as_str()) {
            breaches.push(format!("{name} is pure and must not know {dependency}"));
        }
    }
    breaches
}

fn breaches_of_table(metadata: &Value) -> Vec<String> {
    let crates = dependencies(metadata);
    let ours: Vec<&str> = crates.keys().map(String::as_str).collect();
    let mut breaches: Vec<String> =
        crates.iter().flat_map(|(name, list)| breaches_of_crate(name, list, &ours)).collect();
    for (krate, _) in ARROWS {
        if !ours.iter().any(|name| short(name) == *krate) {
            breaches.push(format!("the table names {krate}, which is no crate of the workspace"));
        }
    }
    breaches
}

#[test]
fn crates_depend_on_each_other_as_the_table_says() {
    let breaches = breaches_of_table(&metadata());
    assert!(breaches.is_empty(), "\n{}\n", breaches.join("\n"));
}

/// Returns the breaches of a workspace whose only dependency is this one.
fn breach(name: &str, dependency: &str, kind: Value) -> Vec<String> {
    let mut packages: Vec<Value> = ARROWS
        .iter()
        .map(|(krate, _)| {
            serde_json::json!({
                "name": format!("raftgrid-{krate}"),
                "dependencies": [],
            })
        })
        .collect();
    packages.retain(|package| package["name"] != name);
    let dependencies = serde_json::json!([{"name": dependency, "kind": kind}]);
    packages.push(serde_json::json!({"name": name, "dependencies": dependencies}));
    breaches_of_table(&serde_json::json!({ "packages": packages }))
}

#[test]
fn each_kind_of_breach_of_the_table_is_seen() {
    let normal = || Value::Null;
    for (name, dependency) in [
        ("raftgrid-state-machine", "raftgrid-controllers"),
        ("raftgrid-controllers", "raftgrid-telemetry"),
        ("raftgrid-raft-driver", "raftgrid-state-machine"),
        ("raftgrid-store", "raftgrid-state-machine"),
        ("raftgrid-store-rocks", "raftgrid-state-machine"),
        ("raftgrid-replica", "raftgrid-store-rocks"),
        ("raftgrid-replica", "raft"),
        ("raftgrid-store", "rocksdb"),
        ("raftgrid-worker", "grpcio"),
        ("raftgrid-replica", "object_store"),
        ("raftgrid-mirror", "raftgrid-replica"),
        ("raftgrid-worker-rpc", "grpcio-health"),
        ("raftgrid-state-machine", "slog"),
        ("raftgrid-state-machine", "raftgrid-crashpoint"),
        ("raftgrid-controllers", "raftgrid-crashpoint"),
        ("raftgrid-raft-driver", "raftgrid-crashpoint"),
        ("raftgrid-aggregation", "crossbeam"),
        ("controld", "grpcio"),
        ("gridctl", "rocksdb"),
        ("gridctl", "raftgrid-chaos"),
        ("raftgrid-simulator", "raftgrid-chaos"),
        ("raftgrid-benches", "raft"),
        ("raftgrid-unknown", "serde"),
    ] {
        assert_eq!(breach(name, dependency, normal()).len(), 1, "{name} → {dependency}");
        assert_eq!(
            breach(name, dependency, Value::from("build")).len(),
            1,
            "{name} → {dependency}, to build"
        );
    }
    for (name, dependency) in [
        ("raftgrid-controllers", "raftgrid-state-machine"),
        ("raftgrid-raft-driver", "raft"),
        ("raftgrid-raft-driver", "slog"),
        ("raftgrid-api", "grpcio-health"),
        ("raftgrid-replica", "raftgrid-telemetry"),
        ("controld", "raftgrid-store-rocks"),
    ] {
        assert_eq!(
            breach(name, dependency, normal()),
            Vec::<String>::new(),
            "{name} → {dependency}"
        );
    }
    assert_eq!(
        breach("raftgrid-store", "raft", Value::from("dev")),
        Vec::<String>::new(),
        "dev-dependencies are exempt"
    );
}

#[test]
fn an_embedder_compiles_nothing_of_tasks_or_training() {
    let crates = dependencies(&metadata());
    let mut found = vec!["raftgrid-embed".to_owned()];
    let mut at = 0;
    while let Some(next) = found.get(at).and_then(|name| crates.get(name)) {
        let new: Vec<_> = next
            .iter()
            .filter(|name| crates.contains_key(*name) && !found.contains(name))
            .cloned()
            .collect();
        found.extend(new);
        at += 1;
    }
    found.sort();
    let found: Vec<&str> = found.iter().map(|name| short(name)).collect();
    let expected = "backup-files base crashpoint embed embed-core grpc os raft-driver store \
                    store-rocks telemetry transport transport-proto";
    assert_eq!(found.join(" "), expected);
}

/// Returns the dependencies for which the package `name` enables the feature.
fn asks_for(metadata: &Value, name: &str, feature: &str) -> Vec<String> {
    let packages = metadata["packages"].as_array().expect("metadata lists packages");
    let package =
        packages.iter().find(|package| package["name"] == name).expect("the package is there");
    let dependencies = package["dependencies"].as_array().expect("it lists dependencies");
    let asks = |dependency: &&Value| {
        dependency["features"]
            .as_array()
            .is_some_and(|features| features.iter().any(|it| it == feature))
    };
    let mut found: Vec<String> =
        dependencies.iter().filter(asks).map(|it| it["name"].to_string()).collect();
    // The package must not enable it with its default features either.
    let default = package["features"]["default"].as_array().cloned().unwrap_or_default();
    found
        .extend(default.iter().filter(|it| it.to_string().contains(feature)).map(Value::to_string));
    found
}

#[test]
fn planted_bugs_and_the_synthetic_version_are_in_no_program_by_default() {
    let metadata = metadata();
    let names: Vec<&str> = metadata["packages"]
        .as_array()
        .expect("packages")
        .iter()
        .filter_map(|it| it["name"].as_str())
        .collect();
    for feature in ["mutants", "next-version"] {
        for name in &names {
            assert_eq!(
                asks_for(&metadata, name, feature),
                Vec::<String>::new(),
                "{name} switches {feature} on"
            );
        }
    }
    let bad = serde_json::json!({"packages": [{
        "name": "controld",
        "features": {"default": ["raftgrid-raft-driver/mutants"]},
        "dependencies": [{"name": "raftgrid-raft-driver", "features": ["mutants"]}],
    }]});
    assert_eq!(asks_for(&bad, "controld", "mutants").len(), 2, "both ways are seen");
}
