//! The short form of each kind of fault on real processes. The campaigns run the other parts.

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

fn run(part: &str) {
    let mut chaos = in_own_network(env!("CARGO_BIN_EXE_raftgrid-chaos"));
    chaos.args(["--length", "short", "--only", part]);
    assert!(
        chaos.status().expect("raftgrid-chaos starts").success(),
        "the part {part} failed; see its output"
    );
}

#[test]
fn three_replicas_are_killed() {
    run("kills");
}

#[test]
fn members_change() {
    run("members");
}

#[test]
fn the_kernel_partitions_the_network() {
    run("netns");
}

#[test]
fn disks_fill_and_fail() {
    run("disk");
}

#[test]
fn the_power_fails() {
    run("power");
}
