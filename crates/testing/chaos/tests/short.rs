//! The short form of each campaign on real processes. `make upgrade` runs the part `upgrade`,
//! because it needs a second build of controld.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs one part. `script` is the training script that it needs, relative to the checkout.
fn run(part: &str, script: Option<&str>) {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_raftgrid-chaos"));
    chaos.args(["--short", "--only", part]);
    if let Some(script) = script {
        let package = std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests");
        let checkout = Path::new(&package).join("../../..").canonicalize().expect("the checkout exists");
        let python = std::env::var_os("RAFTGRID_PYTHON").map_or(checkout.join(".venv/bin/python"), PathBuf::from);
        chaos.arg("--python").arg(python).arg("--python-path").arg(checkout.join("ml-code/src"));
        chaos.arg("--train").arg(checkout.join(script));
    }
    assert!(chaos.status().expect("raftgrid-chaos starts").success(), "the part {part} failed; see its output");
}

#[test]
fn three_replicas_are_killed() {
    run("kills", None);
}

#[test]
fn five_replicas_are_killed() {
    run("five", None);
}

#[test]
fn members_change() {
    run("members", None);
}

#[test]
fn the_kernel_partitions_the_network() {
    run("netns", None);
}

#[test]
fn disks_fill_and_fail() {
    run("disk", None);
}

#[test]
fn the_power_fails() {
    run("power", None);
}

#[test]
fn models_are_equal_after_crashes() {
    run("bits", Some("ml-code/examples/digits_mlp.py"));
}

#[test]
fn every_shard_counts_in_a_storm() {
    run("storm", Some("crates/testing/chaos/scripts/diloco.py"));
}
