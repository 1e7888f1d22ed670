"""Large states of shards, and the goodput, on a cluster of real processes."""

import pytest

pytestmark = pytest.mark.processes

SCRIPT = """
import os, signal, sys, time
from pathlib import Path
import numpy as np, raftgrid
notes = Path(sys.argv[1])
job = raftgrid.init()
job.init_model({"w": np.zeros(2, np.float32)}, raftgrid.SGD(lr=1.0))
for step in job.rounds():
    step.load()
    if step.is_replay:
        (notes / "replayed").touch()
    if (step.round, step.shard) == (3, 1) and not (notes / "killed").exists():
        (notes / "killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    state = np.ones(1 << 20, np.float32) if step.state is None else step.state + 1
    time.sleep(0.1)  # stands for the computation
    step.push({"w": state[-2:]}, state=state)
job.result({"w": float(job.load_final()["w"][0])})
"""


def test_a_killed_trainer_costs_no_replay_and_its_loss_is_counted(shared_cluster, tmp_path):
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(SCRIPT)
    flags = ["--name", "crash", "--shards", 2, "--trainers", 1, "--rounds", 6, "--watch"]
    watch = shared_cluster.run("train", script, *flags, "--", tmp_path)
    assert (tmp_path / "killed").exists() and not (tmp_path / "replayed").exists()
    assert "goodput: " in watch.stderr

    job = shared_cluster.json("job", "describe", "crash")
    assert job["result"] == {"w": -sum(range(1, 7))}
    assert job["kept_rounds"][-1] == 6
    times = job["goodput"]["trainer_ms"]
    assert job["goodput"]["steps"] == 12
    assert min(times["computing"], times["starting"], times["syncing"]) > 0
    assert sum(times.values()) <= job["finished_at_ms"] - job["created_at_ms"]
