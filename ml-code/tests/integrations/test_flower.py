"""`gridctl flower run` with real processes.

RAFTGRID_FLOWER_KILLS=20 is the long form. RAFTGRID_FLOWER_E2E names the folder framework/e2e of
Flower's repository, with the data of its apps.
"""

import hashlib
import importlib.util
import json
import os
import random
import shutil
import signal
import time
from pathlib import Path

import pytest
import safetensors.numpy

ErrorCode = pytest.importorskip("flwr.common.constant").ErrorCode

EXAMPLES = Path(__file__).parents[2] / "examples" / "flower"
KILLS = int(os.environ.get("RAFTGRID_FLOWER_KILLS", "4"))
SEED = int(os.environ.get("RAFTGRID_TEST_SEED", "7"))
E2E = os.environ.get("RAFTGRID_FLOWER_E2E", "")
CALLS_PER_KILL = 8
HANG_S = 600

PROJECT = """
[project]
name = "test"
version = "1.0.0"
[tool.flwr.app]
publisher = "raftgrid"
[tool.flwr.app.components]
serverapp = "flower_apps:{server}"
clientapp = "{client}"
[tool.flwr.app.config]
kept = 1
changed = 1
"""


def make_app(folder, server, client="flower_apps:client"):
    app = folder / "app"
    app.mkdir(exist_ok=True)
    shutil.copy(Path(__file__).with_name("flower_apps.py"), app)
    (app / "pyproject.toml").write_text(PROJECT.format(server=server, client=client))
    return app


def final_arrays(grid, job):
    path = grid.folder / f"{job}.safetensors"
    grid.run("artifact", "get", f"{job}/serverapp/outputs/arrays.safetensors", path)
    return path.read_bytes()


def until(condition):
    deadline = time.monotonic() + HANG_S
    while not (found := condition()):
        assert time.monotonic() < deadline, "the run hangs"
        time.sleep(0.005)
    return found


def python_of(grid, task):
    """Returns the process of a task of this cluster, or None."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            variables = (process / "environ").read_bytes()
            is_task = (
                f"RAFTGRID_TASK={task}\0".encode() in variables and bytes(grid.folder) in variables
            )
            if is_task and (process / "exe").resolve().name.startswith("python"):
                return int(process.name)
        except OSError:
            continue
    return None


def prepare_kill(grid, number):
    """Returns a function that kills, so that nothing slow comes between a call and its kill."""
    kind = ("serverapp", "leader", "supernode", "worker")[number % 4]
    task = "killed/serverapp" if kind == "serverapp" else f"killed/supernode-{number // 4 % 3}"
    pid = until(lambda: python_of(grid, task))
    if kind == "leader":
        name = grid.leader()
    elif kind == "worker":
        name = until(lambda: grid.json("task", "describe", task)["node"])
    else:
        return lambda: os.kill(pid, signal.SIGKILL)
    return lambda: [grid.run("dev", verb, name) for verb in ("kill", "restart")]


@pytest.mark.campaign
@pytest.mark.parametrize("example, config", [("digits", ""), ("legacy", "features=10000")])
def test_kills_do_not_change_the_final_arrays(marks, cluster, example, config):
    grid = cluster()
    # A round is at least two calls. The arrays of `legacy` are artifacts.
    rounds = (KILLS + 1) * CALLS_PER_KILL // (2 if example == "digits" else 6) + 1
    flags = ["--reproducible", "--nodes", 3, "--run-config", f"rounds={rounds} {config}"]
    grid.run("flower", "run", EXAMPLES / example, "--name", "calm", *flags)

    app = shutil.copytree(EXAMPLES / example, marks / "app")
    shutil.copy(Path(__file__).with_name("flower_apps.py"), app)
    project = app / "pyproject.toml"
    project.write_text(project.read_text().replace("server_app:app", "flower_apps:gated"))

    def allow(end):
        for call in range(end):
            (marks / f"allow {call}").touch()

    allow(CALLS_PER_KILL)
    grid.run("flower", "run", app, "--name", "killed", "--detach", *flags)
    pauses = random.Random(SEED)
    for number in range(KILLS):
        call = (number + 1) * CALLS_PER_KILL
        until((marks / f"at {call}").exists)
        kill = prepare_kill(grid, number)
        allow(call + CALLS_PER_KILL)
        time.sleep(pauses.uniform(0, 0.03))
        kill()
    allow(6 * rounds + 1)
    grid.run("job", "wait", "killed")

    calm, killed = (grid.json("job", "audit", job) for job in ("calm", "killed"))
    arrays = final_arrays(grid, "killed")
    assert arrays == final_arrays(grid, "calm")
    assert killed["arrays_sha256"] == hashlib.sha256(arrays).hexdigest()
    assert all(array.any() for array in safetensors.numpy.load(arrays).values())
    assert killed["attempts"] > (KILLS + 3) // 4 and killed["replayed"] > 0
    assert (killed["messages"], killed["differences"], killed["reproducible"]) == (
        calm["messages"],
        [],
        "yes",
    )


def test_a_restarted_server_gets_the_same_answers(marks, cluster):
    # No slot is spare, so the ServerApp must return to the worker where it died.
    grid = cluster(slots=1)
    configs = ["--run-config", "changed=2", "--node-config", 'data="part-{partition-id}"']
    log = grid.run("flower", "run", make_app(marks, "probe"), "--name", "probe", *configs).stdout
    assert "2 of 10 messages got an error as their reply; see gridctl job logs probe" in log

    def config(node):
        return {
            "partition-id": node,
            "num-partitions": 2,
            "data": f"part-{node}",
            "kept": 1,
            "changed": 2,
        }

    client_raised = 2
    expired = 3
    expected = {
        "config": [config(1), config(0)],
        # Neither the process that died nor the call that raised has changed the state.
        "counts": [{"count": 1}, {"count": 2}, client_raised, {"count": 3}],
        "early pulls": [[], []],
        "timeout": [],
        "ttl": [expired],
        "last": [{"count": 4}],
        "late pulls": [[{"count": 1}], []],
    }
    seen = [json.loads(path.read_text()) for path in marks.glob("seen *")]
    assert len(seen) >= 3 and all(one == expected for one in seen), seen
    audit = grid.json("job", "audit", "probe")
    assert (audit["messages"], audit["differences"], audit["depends_on_timing"]) == (10, [], True)
    stored = [
        line for line in grid.run("artifact", "ls").stdout.splitlines() if "/messages/" in line
    ]
    assert not [line for line in stored if "committed" in line]


@pytest.mark.campaign
def test_a_server_that_is_not_deterministic_finishes_and_the_audit_says_where(marks, cluster):
    grid = cluster()
    grid.run("flower", "run", make_app(marks, "erratic"), "--name", "erratic", "--nodes", 1)
    audit = grid.json("job", "audit", "erratic", check=False)
    content, kind = audit["differences"]
    assert content.startswith("message 2 to supernode-0 in attempt ")
    assert kind.startswith("message 3 to supernode-0") and "at first, then query.config" in kind
    assert audit["reproducible"] == "no"
    assert content in grid.run("job", "audit", "erratic", check=False).stdout


@pytest.mark.campaign
def test_failures_end_the_run_with_their_reason(marks, cluster):
    grid = cluster()

    def failure(name, app, *flags):
        done = grid.run("flower", "run", app, "--name", name, "--nodes", 1, *flags, check=False)
        assert done.returncode == 1, done
        return done.stdout, done.stderr.splitlines()[-1]

    log, line = failure("raises", make_app(marks, "raises"))
    assert "Traceback" in log and "in raises" in log and "ZeroDivisionError: no clients" in line
    assert log.splitlines()[-1] == "ZeroDivisionError: no clients"

    _, line = failure("lacks", make_app(marks, "raises", client="not_installed:app"))
    assert "the app needs the module 'not_installed'" in line and "pyproject.toml" in line

    app = make_app(marks, "raises", client="imports:app")
    (app / "imports.py").write_text("import not_installed")
    _, line = failure("imports", app)
    assert "the app needs the module 'not_installed'" in line and "task.requirements" in line

    _, line = failure("name", make_app(marks, "raises", client="flower_apps:clinet"))
    assert 'check clientapp = "flower_apps:clinet" in pyproject.toml' in line

    app = make_app(marks, "raises")
    _, line = failure("typo", app, "--run-config", "chnaged=2")
    assert "--run-config" in line and "chnaged" in line

    # The app's folder comes first in the path of its tasks.
    (app / "flwr-9.1.0.dist-info").mkdir()
    (app / "flwr-9.1.0.dist-info" / "METADATA").write_text("Name: flwr\nVersion: 9.1.0\n")
    log, line = failure("version", app)
    assert (
        "has flwr 9.1.0, and raftgrid is tested with flwr 1.42" in line and "Traceback" not in log
    )


@pytest.mark.campaign
def test_a_run_may_have_more_messages_than_a_job_has_keys(marks, cluster):
    grid = cluster()
    grid.run("flower", "run", make_app(marks, "many"), "--name", "many", "--nodes", 2)
    assert "attempt 2:" in grid.run("task", "logs", "many/serverapp").stdout
    assert "many/" not in grid.run("kv", "ls").stdout


@pytest.mark.campaign
def test_a_cancelled_run_leaves_no_keys_when_its_job_is_deleted(marks, cluster):
    grid = cluster()
    grid.run("flower", "run", make_app(marks, "stuck"), "--name", "stuck", "--nodes", 2, "--detach")
    until((marks / "sent").exists)
    grid.run("job", "cancel", "stuck")
    grid.run("kv", "put", "flower/stuck/note", "of a user")
    until(lambda: grid.run("job", "rm", "stuck", check=False).returncode == 0)
    # The name is free when the leader has deleted the last part.
    again = [
        "flower",
        "run",
        make_app(marks, "raises"),
        "--name",
        "stuck",
        "--set",
        "task.gpus=1",
        "--detach",
    ]
    until(lambda: grid.run(*again, check=False).returncode == 0)
    assert [word for word in grid.run("kv", "ls").stdout.split() if "stuck/" in word] == [
        "flower/stuck/note"
    ]


def add_site(worker, grid, name):
    flags = ["--label", f"site={name}", "--slots", "1", "--pass-env", "FLOWER_MARKS"]
    return worker(grid, name, *flags)


@pytest.mark.campaign
def test_a_run_goes_on_without_sites_that_are_away(marks, cluster, worker):
    grid = cluster(workers=1)
    add_site(worker, grid, "north")
    flags = [
        "--name",
        "a",
        "--nodes",
        3,
        "--sites",
        "north,south,never",
        "--min-nodes",
        1,
        "--detach",
    ]
    grid.run("flower", "run", make_app(marks, "without_a_site"), *flags)
    until((marks / "asked").exists)
    assert list((marks / "site").glob("*.log")), "the sites follow XDG_STATE_HOME of their workers"
    add_site(worker, grid, "south")
    grid.run("job", "wait", "a")
    away = ErrorCode.NODE_UNAVAILABLE
    assert json.loads((marks / "seen").read_text()) == [{"count": 1}, away, away, {"count": 1}]


@pytest.mark.campaign
def test_by_default_a_site_that_leaves_is_not_in_the_grid(marks, cluster, worker):
    grid = cluster(workers=1)
    add_site(worker, grid, "north")
    south = add_site(worker, grid, "south")
    flags = ["--name", "a", "--sites", "north,south", "--detach"]
    grid.run("flower", "run", make_app(marks, "until_a_site_leaves"), *flags)
    until((marks / "asked").exists)
    south.kill()
    grid.run("job", "wait", "a")
    assert json.loads((marks / "seen").read_text()) == [{"count": 1}, {"count": 1}, {"count": 2}]


@pytest.mark.campaign
def test_a_model_that_is_built_at_import_is_seeded(marks, cluster):
    pytest.importorskip("torch")
    grid = cluster()
    app = make_app(marks, "main")
    (app / "flower_apps.py").write_text(
        "import torch\nfrom flwr.app import ArrayRecord\n"
        "client = None\nmodel = torch.nn.Linear(3, 2)\ndef main(grid, context):\n"
        "    context.state['parameters'] = ArrayRecord(model.state_dict())\n"
    )
    for name, seed in (("a", 1), ("b", 1), ("c", 2)):
        grid.run(
            "flower", "run", app, "--name", name, "--nodes", 1, "--reproducible", "--seed", seed
        )
    assert final_arrays(grid, "a") == final_arrays(grid, "b") != final_arrays(grid, "c")


@pytest.mark.campaign
@pytest.mark.skipif(
    not E2E, reason="RAFTGRID_FLOWER_E2E must name the folder framework/e2e of Flower"
)
@pytest.mark.parametrize(
    "app, module",
    [
        ("bare", "numpy"),
        ("pandas", "pandas"),
        ("scikit-learn", "flwr_datasets"),
        ("pytorch", "torchvision"),
        ("jax", "jax"),
    ],
)
def test_an_end_to_end_app_of_flower_passes(cluster, app, module):
    if importlib.util.find_spec(module) is None:
        pytest.skip(f"it needs {module}")
    # The ServerApps check their own results, but tolerate clients that fail.
    log = cluster().run("flower", "run", Path(E2E) / f"e2e-{app}", "--name", app).stdout
    assert log.count("aggregate_fit: received 2 results and 0 failures") >= 3, log
