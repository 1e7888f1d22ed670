//! Generates the messages of `proto/`. The services are in the table of `raftgrid-rpc`.
use std::fmt::Write;
use std::path::Path;

const FILES: &[&str] = &[
    "artifact",
    "auth",
    "cluster",
    "command",
    "job",
    "kv",
    "ml",
    "peer",
    "queue",
    "quorum",
    "row",
    "schedule",
    "secret",
    "slice",
    "task",
    "transport",
    "tree",
    "types",
    "workerd",
];

const COMPAT: &[&str] = &["api", "raftpb", "reflection"];
/// The API of etcd. It has a module of its own, because some of its names are also in ours.
const ETCD: &[&str] = &["etcd_election", "etcd_kv", "etcd_lock", "etcd_rpc"];
/// The lighthouse of torchft.
const TORCHFT: &[&str] = &["torchft_lighthouse"];

fn main() {
    // Read at run time: several checkouts can share a target directory, and so this program.
    let here = std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    // A link, which `cargo package` and `cargo vendor` replace with the files.
    let root = Path::new(&here).join("proto");
    let root = root.to_str().expect("the path of the checkout must be UTF-8");
    let mut files: Vec<String> =
        FILES.iter().map(|file| format!("{root}/raftgrid/v1/{file}.proto")).collect();
    files.extend(
        COMPAT.iter().chain(ETCD).chain(TORCHFT).map(|file| format!("{root}/compat/{file}.proto")),
    );
    // Relative, for the same reason.
    println!("cargo:rerun-if-changed=proto");
    protobuf_build::Builder::new().includes(&[root]).files(&files).generate();
    let out = std::env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    std::fs::write(Path::new(&out).join("protos/mod.rs"), modules()).expect("OUT_DIR is writable");
    // The lighthouse warns about unknown fields of torchft, so those stay.
    for file in [FILES, COMPAT, ETCD].concat() {
        let file = Path::new(&out).join(format!("protos/{file}.rs"));
        let code = std::fs::read_to_string(&file).expect("the file was generated");
        std::fs::write(file, raftgrid_base::skipping_unknown_fields(&code))
            .expect("OUT_DIR is writable");
    }
}

/// Declares the generated files, and the modules `v1`, `etcd` and `torchft` with all that is in
/// them.
fn modules() -> String {
    let mut text = String::new();
    for (module, groups) in
        [("v1", [FILES, COMPAT]), ("etcd", [ETCD, &[]]), ("torchft", [TORCHFT, &[]])]
    {
        let files = groups.concat();
        for file in &files {
            let _ = match *file {
                // Embedders compile only these messages.
                "transport" => writeln!(text, "use raftgrid_transport_proto as transport;"),
                _ => writeln!(text, "mod {file};"),
            };
        }
        let all: String = files.iter().map(|file| format!("pub use super::{file}::*; ")).collect();
        let _ = writeln!(text, "pub mod {module} {{ {all}}}");
    }
    text
}
