//! Generates the messages of one file of `proto/`.

use std::path::Path;

fn main() {
    // Read at run time: several checkouts can share a target directory, and so this program.
    let here = std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    // A link, which `cargo package` and `cargo vendor` replace with the file.
    println!("cargo:rerun-if-changed=transport.proto");
    let file = format!("{here}/transport.proto");
    protobuf_build::Builder::new().includes(&[&here]).files(&[file]).generate();
    let out = Path::new(&std::env::var("OUT_DIR").expect("cargo sets OUT_DIR")).join("protos");
    std::fs::write(out.join("mod.rs"), "pub mod transport;").expect("OUT_DIR is writable");
    let file = out.join("transport.rs");
    let code = std::fs::read_to_string(&file).expect("the file was generated");
    std::fs::write(file, raftgrid_base::skipping_unknown_fields(&code))
        .expect("OUT_DIR is writable");
}
