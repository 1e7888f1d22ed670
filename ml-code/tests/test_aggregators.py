"""The cluster chooses who holds the gradients, and the choice changes no bit."""

import pytest
from dev_cluster import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.main]

TRAINER = """
import numpy as np, raftgrid

job = raftgrid.init()
job.init_model({"w": np.zeros(40_000, "f4")}, raftgrid.SGD(0.1, momentum=0.5))
for step in job.rounds():
    target = np.random.default_rng([step.round, step.shard]).random(40_000, "f4")
    print(step.push({"w": step.load()["w"] - target}).outcome.value, flush=True)
"""


def test_workers_hold_the_gradients_if_they_may_and_can(cluster, worker, tmp_path):
    grid = cluster(workers=0)
    worker(grid, "open", "--label", "port=open")
    # No machine has this address, so the port can't open.
    worker(grid, "closed", "--label", "port=closed", "--slice-addr", "192.0.2.1:0")
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(TRAINER)

    def train(name, outcome, *flags):
        sizes = ["--shards", 2, "--trainers", 1, "--rounds", 3]
        grid.run("train", script, "--name", name, *sizes, *flags, "--watch")
        wait_until(lambda: len(outcomes(name)) >= 6)
        assert set(outcomes(name)) == {outcome}
        return grid.json("job", "audit", name, "--recompute")["model_sha256"]

    def outcomes(name):
        words = grid.run("job", "logs", name).stdout.split()
        return [word for word in words if word in ("OFFERED", "ACCEPTED")]

    model = train("plain", "OFFERED", "--require", "port=open")
    assert train("private", "ACCEPTED", "--require", "port=open", "--private") == model
    assert train("unreachable", "ACCEPTED", "--require", "port=closed") == model
