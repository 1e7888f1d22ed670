"""Only the workers apply an update, so the cluster must find it when they go wrong."""

import json

import numpy as np
import pytest
from safetensors.numpy import load_file

pytestmark = pytest.mark.processes

TRAINER = """
import pathlib, sys, numpy as np, raftgrid

def damage_the_momentum(pid):
    for path in pathlib.Path(f"/proc/{pid}/fd").iterdir():
        if path.exists() and "memfd" in str(path.readlink()):
            with path.open("rb") as file:
                is_state = b"momentum/w" in file.read(200)
            if is_state:
                with path.open("r+b") as file:
                    file.seek(-4, 2)
                    file.write(np.float32(7).tobytes())

job = raftgrid.init()
job.init_model({"w": np.zeros(40_000, "f4")}, raftgrid.SGD(0.1, momentum=0.5))
for step in job.rounds():
    model = step.load()
    if job.node_id == "faulty" and sys.argv[1:] and step.round == 2:
        damage_the_momentum(sys.argv[1])
    target = np.random.default_rng([step.round, step.shard]).random(40_000, "f4")
    step.push({"w": model["w"] - target})
"""

DIVERGING_TRAINER = """
import numpy as np, raftgrid

job = raftgrid.init()
job.init_model({"w": np.zeros(40_000, "f4")}, raftgrid.SGD(2e38))
for step in job.rounds():
    step.load()
    step.push({"w": np.ones(40_000, "f4")})
"""


@pytest.fixture
def script(tmp_path):
    path = tmp_path / "code/train.py"
    path.parent.mkdir()
    return path


@pytest.mark.main
def test_a_worker_that_computes_a_wrong_model_is_named_and_changes_nothing(cluster, worker, script):
    grid = cluster(workers=1, slots=1)
    faulty = worker(grid, "faulty", "--slots", "1")
    script.write_text(TRAINER)

    def train(name, *arguments):
        # Each shard stays on its worker, so both take part in each round.
        sizes = ["--shards", 2, "--trainers", 2, "--rounds", 8]
        grid.run("train", script, "--name", name, *sizes, "--watch", "--", *arguments)
        return json.loads(grid.run("-o", "json", "job", "audit", name, check=False).stdout)

    calm = train("calm")
    damaged = train("damaged", faulty.pid)
    assert calm["faulty_nodes"] == []
    assert [(it["node"], it["round"]) for it in damaged["faulty_nodes"]] == [("faulty", 3)]
    assert damaged["model_sha256"] == calm["model_sha256"]
    assert (damaged["lost"], damaged["duplicated"], damaged["mismatches"]) == (0, 0, 0)


@pytest.mark.parametrize("rounds", [2, 5])
def test_a_job_that_diverges_fails_and_keeps_its_last_finite_model(shared_cluster, script, rounds):
    grid = shared_cluster
    script.write_text(DIVERGING_TRAINER)
    name = f"diverges-{rounds}"
    grid.run("train", script, "--name", name, "--shards", 2, "--trainers", 1, "--rounds", rounds)
    failed = grid.run("job", "wait", name, check=False)
    assert failed.returncode != 0
    assert "round 2 has diverged" in grid.json("job", "describe", name)["reason"]
    grid.run("artifact", "get", f"{name}/model@latest", script.with_name("model"))
    assert (load_file(script.with_name("model"))["w"] == np.float32(-2e38)).all()
