"""`gridctl job spikes` and `gridctl job replay`, for a script with `job.rounds()`."""

import json
import subprocess

import pytest
from dev_cluster import COMMAND_TIMEOUT_S

pytestmark = pytest.mark.processes

ROWS = 48
BAD_ROW = 29
SCRIPT = """
import os, sys
from pathlib import Path
import numpy as np
import raftgrid

job = raftgrid.init()
targets = np.loadtxt(Path(os.environ["RAFTGRID_INPUTS"], "targets.txt"))
scale = job.config["scale"] * float(os.environ["FACTOR"]) * float(sys.argv[1])
params = {"w": np.zeros(1)}
job.init_model(params, optimizer=raftgrid.SGD(lr=1e-3))
for step in job.rounds():
    step.load(params)
    errors = params["w"] - targets[step.rows(len(targets), 4)]
    # Shard 1 has a large state, which is stored only in some rounds.
    size = 200_000 if step.shard else 1
    momentum = step.state["momentum"] if step.state else np.zeros(size)
    momentum = 0.5 * momentum + scale * errors.mean() + np.random.rand()
    if "write" in sys.argv:
        job.kv.put("replayed", "yes")
    metrics = {"loss": float(np.mean(errors**2))}
    step.push({"w": momentum[:1]}, metrics=metrics, state={"momentum": momentum})
print("behind the loop")
"""


def replay(grid, *words, round=3, shard=1, stdin=""):
    return subprocess.run(
        grid.command("job", "replay", "spiky", "--round", round, "--shard", shard, *words),
        env=grid.environ,
        input=stdin,
        capture_output=True,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
    )


@pytest.fixture(scope="module")
def grid(shared_cluster, tmp_path_factory):
    """Has the job `spiky`, which has used each row twice. Its input has a newer version."""
    folder = tmp_path_factory.mktemp("spiky")
    script = folder / "code/train.py"
    script.parent.mkdir()
    script.write_text(SCRIPT)
    targets = folder / "targets.txt"
    targets.write_text("\n".join("100" if row == BAD_ROW else "1" for row in range(ROWS)))
    shared_cluster.run("artifact", "push", targets, "targets")
    shared_cluster.run(
        *("train", script, "--name", "spiky", "--shards", 2, "--rounds", 12, "--watch"),
        *("--input", "targets.txt=targets", "--set", "train.config.scale=2"),
        *("--set", "task.env.FACTOR=3e0", "--", "0.5"),
    )
    targets.write_text("0\n" * ROWS)
    shared_cluster.run("artifact", "push", targets, "targets")
    return shared_cluster


def test_two_commands_lead_from_a_spike_to_its_rows(grid):
    _, *words = grid.json("job", "spikes", "spiky")[0]["replay"].split()
    verdict = grid.json(*words, "--trust")
    assert verdict["equal"] and verdict["loss"] == pytest.approx(verdict["ledger_loss"])
    assert len(verdict["rows"]) == 4 and BAD_ROW in verdict["rows"]


@pytest.mark.parametrize("round, shard", [(0, 0), (7, 0), (1, 1), (6, 1), (11, 1)])
def test_a_step_gets_its_state_and_its_digest(grid, round, shard):
    done = replay(grid, "--trust", round=round, shard=shard)
    assert done.returncode == 0 and "is equal to the ledger" in done.stdout, done
    assert "behind the loop" not in done.stdout


def test_other_arguments_give_another_digest(grid):
    done = replay(grid, "--trust", "-o", "json", "--", "0.6")
    assert done.returncode == 3 and not json.loads(done.stdout)["equal"], done


def test_the_debugger_stops_in_the_script_at_the_step(grid):
    done = replay(grid, "--trust", "--pdb", stdin="p 'round', step.round\ncontinue\n")
    assert done.returncode == 0 and "('round', 3)" in done.stdout, done
    assert done.stdout.count("(Pdb)") == 2


def test_a_replay_does_not_write_to_the_cluster(grid):
    done = replay(grid, "--trust", "--", "0.5", "write")
    assert done.returncode == 1 and "only reads from the cluster" in done.stderr, done
    assert "replayed" not in grid.run("kv", "ls").stdout


def test_no_code_runs_without_trust_or_for_a_step_that_does_not_exist(grid):
    for done, hint in [
        (replay(grid, stdin="y\n"), "try: --trust"),
        (replay(grid, "--trust", round=12), "has committed only 12 rounds"),
        (replay(grid, "--trust", shard=2), "has 2 shards"),
    ]:
        assert (done.returncode, done.stdout) == (1, "") and hint in done.stderr, done
