"""`job scale` and `--spares` with `job.rounds()`, and the jobs that can't be elastic."""

import pytest
from dev_cluster import wait_until

pytestmark = pytest.mark.processes

ROUNDS = 9
SCRIPT = """
import os, sys, time
from pathlib import Path
import numpy as np, raftgrid
notes = Path(sys.argv[1])
job = raftgrid.init()
job.init_model({"w": np.zeros(2, np.float32)}, raftgrid.SGD(lr=1.0))
for step in job.rounds():
    step.load()
    while not (notes / f"round-{step.round}").exists():
        time.sleep(0.01)
    state = np.random.default_rng(step.seed).random(2, np.float32)
    state += 0 if step.state is None else step.state
    step.push({"w": state}, state=state)
"""


class Training:
    """A job with two shards that computes only the rounds which its test allows."""

    def __init__(self, grid, folder):
        self.grid = grid
        self.name = folder.name.replace("_", "-")
        self._folder = folder
        (folder / "code").mkdir(parents=True)
        (folder / "code/train.py").write_text(SCRIPT)

    def submit(self, *flags, check=True):
        flags = ["--name", self.name, "--shards", 2, "--rounds", ROUNDS, *flags]
        script = self._folder / "code/train.py"
        return self.grid.run("train", script, *flags, "--", self._folder, check=check)

    def describe(self):
        return self.grid.json("job", "describe", self.name)

    def advance_to(self, rounds):
        for round in range(rounds):
            (self._folder / f"round-{round}").touch()
        wait_until(lambda: self.describe()["rounds_committed"] >= rounds)

    def scale(self, trainers, check=True):
        return self.grid.run("job", "scale", self.name, "--trainers", trainers, check=check)

    def await_tasks(self, *statuses):
        wait_until(lambda: tuple(task["status"] for task in self.describe()["tasks"]) == statuses)

    def finish(self):
        """Returns the audit."""
        self.advance_to(ROUNDS)
        self.grid.run("job", "wait", self.name)
        return self.grid.json("job", "audit", self.name)


def test_neither_scaling_nor_a_spare_changes_a_bit(shared_cluster, tmp_path):
    scaled = Training(shared_cluster, tmp_path / "scaled")
    scaled.submit("--trainers", 1)
    scaled.advance_to(3)
    assert "must be 1 to 2" in scaled.scale(3, check=False).stderr
    scaled.scale(2)
    scaled.await_tasks("running", "running")
    scaled.advance_to(6)
    scaled.scale(1)
    scaled.await_tasks("running", "failed")
    audit = scaled.finish()
    assert (audit["accepted"], audit["lost"], audit["duplicated"]) == (2 * ROUNDS, 0, 0)
    assert "only a running one" in scaled.scale(2, check=False).stderr

    with_spare = Training(shared_cluster, tmp_path / "with-spare")
    with_spare.submit("--trainers", 1, "--spares", 1)
    assert len(with_spare.describe()["tasks"]) == 2
    assert with_spare.finish()["model_sha256"] == audit["model_sha256"]


@pytest.mark.parametrize("flags", [["--sites", "a,b"], ["--private"], ["--quorum", 1]], ids=str)
def test_an_elastic_job_has_no_sites_no_privacy_and_no_quorum(shared_cluster, tmp_path, flags):
    refused = Training(shared_cluster, tmp_path / "refused").submit(
        "--elastic", *flags, check=False
    )
    assert refused.returncode != 0 and "elastic" in refused.stderr


def test_an_elastic_job_needs_a_loop(shared_cluster, tmp_path):
    training = Training(shared_cluster, tmp_path / "no-loop")
    training.submit("--elastic")
    assert shared_cluster.run("job", "wait", training.name, check=False).returncode != 0
    assert "needs raftgrid.Run" in training.describe()["reason"]
