"""Two users on a machine from `gridctl up`, with the defaults."""

import ctypes
import subprocess
import sys
import time
from pathlib import Path

import pytest
from dev_cluster import wait_until
from machines import Machines, require_mounts

pytestmark = pytest.mark.processes

WITHOUT = [sys.executable, str(Path(__file__).with_name("without_calls.py"))]
AS_ORDINARY_USER = ["unshare", "--map-user=1000", "--map-group=1000"]
SYSTEMS = {
    "as it is": [],
    "without root": AS_ORDINARY_USER,
    "without namespaces": [*WITHOUT, "unshare"],
    "without root and namespaces": [*AS_ORDINARY_USER, *WITHOUT, "unshare"],
}
CREDENTIALS = [".ssh/id_ed25519", ".netrc", ".cache/huggingface/token", ".aws/credentials"]
CREDENTIALS += ["private/notes.txt", ".local/state/history"]
SHARED = ["data/train.txt", ".cache/huggingface/hub/model"]
LANDLOCK_CREATE_RULESET = 444


def skip_unless_possible(prefix):
    has_landlock = ctypes.CDLL(None).syscall(LANDLOCK_CREATE_RULESET, None, 0, 1) > 0
    if subprocess.run([*AS_ORDINARY_USER, "true"]).returncode and "--map-user=1000" in prefix:
        pytest.skip("needs user namespaces")
    if not has_landlock and WITHOUT[1] in prefix:
        pytest.skip("needs Landlock")


def readable(user, machine, paths):
    """Returns those of the files that a task of the user can read, also through other processes."""
    roots = " ".join(f"/proc/{pid}/root" for pid in [1, "$PPID", *machine.processes()])
    look = f'for root in "" {roots}; do [ -n "$(head -c 9 "$root$f")" ] && echo "$f"; done'
    script = f"for f in {' '.join(map(str, paths))}; do {look}; done 2> /dev/null; true"
    return set(map(Path, user.shell(script).stdout.split()))


@pytest.mark.parametrize("system", SYSTEMS)
def test_a_task_reads_data_and_caches_but_no_keys_or_tokens(lab, system):
    skip_unless_possible(SYSTEMS[system])
    first = lab.machine("first")
    first.prefix = SYSTEMS[system]
    first.environ.update(HF_TOKEN="hf_private", LAB_DATABASE="private", NCCL_DEBUG="INFO")
    first.environ["XDG_STATE_HOME"] = str(first.home / ".local/state")
    for name in CREDENTIALS + SHARED:
        (first.home / name).parent.mkdir(parents=True, exist_ok=True)
        (first.home / name).write_text(name)
    (first.home / "private").chmod(0o700)
    first.start("up", "--preset", "local")
    anna = lab.colleague(first, "anna")

    ours = [path for path in first.folder.rglob("*") if path.is_file()]
    ours.append(first.home / ".config/raftgrid/access.json")
    assert {"ca-key.pem", "secrets.key", "admin.json", "identity.json"} <= {it.name for it in ours}
    credentials, shared = ({first.home / name for name in it} for it in (CREDENTIALS, SHARED))
    assert readable(anna, first, [*ours, *credentials, *shared]) == shared
    assert readable(first, first, [*ours, *credentials, *shared]) == shared | credentials

    variables = anna.shell(f"env; cat {environs(first)} 2> /dev/null; true").stdout
    assert "NCCL_DEBUG=INFO" in variables
    states = [user.shell('echo "$XDG_STATE_HOME"').stdout.strip() for user in (first, anna)]
    assert states == [first.environ["XDG_STATE_HOME"], ""]
    assert "hf_private" not in variables and "LAB_DATABASE" not in variables
    anna.shell(f"echo x > {first.home}/.bashrc; echo x > {first.home}/data/train.txt", check=False)
    assert not (first.home / ".bashrc").exists()
    assert (first.home / "data/train.txt").read_text() == "data/train.txt"
    anna.shell(
        'echo x > ~/.cache/huggingface/hub/new && echo x > "$TMPDIR/x" && echo x > ~/.settings'
    )
    assert (first.home / ".cache/huggingface/hub/new").exists()


def environs(machine):
    return " ".join(f"/proc/{pid}/environ" for pid in machine.processes())


def test_a_machine_that_cant_confine_tasks_runs_only_those_of_its_owner(lab):
    first = lab.machine("first")
    first.prefix = [*WITHOUT, "unshare,landlock"]
    first.start("up", "--preset", "local")
    anna = lab.colleague(first, "anna")
    anna.shell("true", "--detach", "--id", "guest")
    assert first.shell("echo own").stdout == "own\n"
    described = anna.run("task", "describe", "guest").stdout
    assert "pending" in described and "no way to confine tasks" in described
    assert "no way to confine tasks" in first.run("cluster", "doctor", check=False).stdout


def test_only_its_owner_or_an_operator_changes_a_job_and_its_artifacts(lab):
    [admin] = lab.found("first")
    anna, bob = (lab.colleague(admin, name) for name in ("anna", "bob"))
    anna.shell("echo a > model; echo b > note", "--id", "done", "--outputs", "model")
    anna.shell("sleep 900", "--id", "long", "--gang", "1", "--detach")
    anna.push("data", b"rows")

    (bob.home / "other").write_text("other rows")
    for command in [
        "cancel long",
        "job cancel long",
        "job rm long",
        "job resume long",
        "task cancel long/member-0",
        "task requeue long/member-0",
        "artifact rm data",
        "artifact rm done/outputs/model",
        "artifact push other data --keep 1",
        "artifact push other done/outputs/model",
        "artifact get done/files/note note",
    ]:
        refused = bob.run(*command.split(), check=False)
        assert refused.returncode == 1 and "shared/anna" in refused.stderr, command
    assert (bob.read("data"), bob.read("done/outputs/model")) == (b"rows", b"a\n")
    assert bob.json("job", "describe", "long")["phase"] == "running"
    assert anna.read("done/files/note") == b"b\n"
    lab.colleague(admin, "olga", role="operator").run("cancel", "long")
    anna.run("artifact", "rm", "data")


def test_files_that_a_script_writes_are_kept_until_its_job_is_deleted(lab):
    [first] = lab.found("first")
    script = "mkdir out; echo w > out/weights; echo m > model.pt; truncate -s 2G huge.bin"
    ended = first.shell(f'{script}; echo t > "$TMPDIR/scratch"', "--id", "saver", "--gang", "1")
    assert first.read("saver/member-0/files/model.pt") == b"m\n"
    assert b"weights" in first.read("saver/member-0/files/out.tar")
    kept = Path(ended.stderr.splitlines()[-1].rpartition("first:")[2])
    assert [(it.name, it.stat().st_size) for it in kept.iterdir()] == [("huge.bin", 2 << 30)]
    assert not list(first.folder.rglob("scratch"))

    first.run("job", "rm", "saver")
    wait_until(lambda: not kept.exists())
    assert first.run("artifact", "get", "saver/member-0/files/model.pt", check=False).returncode


def test_job_rm_reaches_a_worker_that_was_away(lab):
    first, second = lab.found("first", "second")
    flags = ["--id", "saver", "--gang", "1", "--checkpoints", "out", "--require", "node=second"]
    ran = first.shell("mkdir -p out; echo 1 > out/a; truncate -s 2G huge; pwd", *flags)
    workspace = Path(next(word for word in ran.stdout.split() if "raftgrid-job-" in word))
    [huge] = (second.folder / "worker").rglob("huge")
    second.kill()
    first.run("job", "rm", "saver")
    second.run("up")
    wait_until(lambda: not huge.exists() and not workspace.exists())


def test_a_full_cluster_names_what_is_largest(lab):
    [first] = lab.found("first")
    first.restart_with("controld.toml", '[artifacts]\nbytes_max = "4MB"')
    wait_until(lambda: "4000000" in first.run("-o", "json", "artifact", "ls", "--usage").stdout)
    first.push("small", b"s" * 1_000)
    first.push("large", b"l" * 3_000_000)
    (first.home / "more").write_bytes(b"m" * 2_000_000)
    refused = first.run("artifact", "push", "more", "more", "--timeout", "2s", check=False)
    assert "the largest are artifact large (3 MB), artifact small" in refused.stderr


def test_a_site_uploads_only_declared_outputs(lab):
    [first] = lab.found("first")
    first.restart_with("worker.toml", 'labels = ["site=north"]')
    first.shell("echo a > model; echo b > patients", "--id", "fit", "--outputs", "model")
    assert first.read("fit/outputs/model") == b"a\n"
    assert "patients" not in first.run("artifact", "ls", "--all").stdout
    kept = first.json("task", "describe", "fit")["kept_files"].removeprefix("first:")
    assert (Path(kept) / "patients").read_text() == "b\n"


def test_a_worker_with_a_list_of_code_uploads_only_declared_outputs(lab):
    [first] = lab.found("first")
    accepted = first.home / "accepted"
    accepted.touch()
    first.restart_with("worker.toml", f'accept_code = "{accepted}"')
    script = "echo a > model; echo b > patients"
    first.shell(script, "--id", "fit", "--outputs", "model", "--detach")
    wait_until(lambda: "accept the code " in first.run("task", "describe", "fit").stdout)
    accepted.write_text(first.run("task", "describe", "fit").stdout.split("the code ")[1][:64])
    wait_until(lambda: first.json("task", "describe", "fit")["status"] == "completed")
    assert first.read("fit/outputs/model") == b"a\n"
    assert "patients" not in first.run("artifact", "ls", "--all").stdout


def test_a_worker_without_room_for_kept_files_refuses_work_until_job_rm(tmp_path):
    require_mounts()
    machines = Machines(tmp_path, names=())
    grid = machines.grid
    try:
        machines.start("small", size="100m")
        # Its size is above the budget, and its content fills the disk.
        fill = "head -c 60M /dev/urandom > model; truncate -s 2G model"
        grid.run("task", "run", "--id", "filler", "--gang", "1", "--", "sh", "-c", fill)
        wait_until(lambda: "until job rm" in grid.run("node", "describe", "small").stdout)
        grid.run("task", "run", "--id", "next", "--detach", "--", "true")
        assert grid.json("task", "describe", "next")["status"] == "pending"
        grid.run("job", "rm", "filler")
        wait_until(lambda: grid.json("task", "describe", "next")["status"] == "completed")
    finally:
        machines.stop()


def test_an_explicit_age_deletes_results(lab):
    [first] = lab.found("first")
    first.shell("echo a > model", "--id", "fit")
    first.restart_with("controld.toml", '[retention]\nage = "1s"')
    wait_until(lambda: "fit/files/model" not in first.run("artifact", "ls", "--all").stdout)
    assert first.run("task", "describe", "fit", check=False).returncode == 1


def test_small_jobs_do_not_push_out_a_snapshot(lab):
    [first] = lab.found("first")
    first.restart_with("controld.toml", "[retention]\nmax = 1")
    first.shell("mkdir out; echo w > out/model", "--id=fit", "--gang=1", "--checkpoints=out")
    for name in "small", "newer":
        first.shell("true", "--id", name, "--gang=1")
    first.run("debug", "set-time", "--unix-ms", int((time.time() + 100 * 86_400) * 1_000))
    wait_until(lambda: first.run("job", "describe", "newer", check=False).returncode)
    first.run("artifact", "get", "fit/checkpoints", "out")
    assert (first.home / "out/model").read_text() == "w\n"
