//! The short form of each campaign on real processes. `make upgrade` runs the part `upgrade`,
//! because it needs a second build of controld.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns a command that runs in a network namespace of its own, if this user may create one.
///
/// Some parts create links. The browser of another test would cancel its requests if it saw them.
fn in_own_network(program: &str) -> Command {
    let unshared = |program| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$0" "$@""#, program]);
        command
    };
    let is_allowed = unshared("true").output().is_ok_and(|output| output.status.success());
    if is_allowed { unshared(program) } else { Command::new(program) }
}

/// Runs one part. `script` is the training script that it needs, relative to the checkout.
fn run(part: &str, script: Option<&str>) {
    let mut chaos = in_own_network(env!("CARGO_BIN_EXE_raftgrid-chaos"));
    chaos.args(["--length", "short", "--only", part]);
    if let Some(script) = script {
        let package = std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests");
        let checkout =
            Path::new(&package).join("../../..").canonicalize().expect("the checkout exists");
        let python = std::env::var_os("RAFTGRID_PYTHON")
            .map_or(checkout.join(".venv/bin/python"), PathBuf::from);
        chaos.arg("--python").arg(python).arg("--python-path").arg(checkout.join("ml-code/src"));
        chaos.arg("--train").arg(checkout.join(script));
    }
    assert!(
        chaos.status().expect("raftgrid-chaos starts").success(),
        "the part {part} failed; see its output"
    );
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
