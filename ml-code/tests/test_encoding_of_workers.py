"""A worker subtracts and encodes with the bits that NumPy gives without a cluster."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.processes

TRAINER = """
import sys, numpy as np, raftgrid

job = raftgrid.init()
params = {"w": np.zeros((701, 301), "f4"), "b": np.zeros(3, "f4"), "wide": np.zeros(2)}
job.init_model(params, raftgrid.DiLoCo(), bits=int(sys.argv[1]))
for step in job.rounds():
    step.load(params)
    for array in params.values():
        array += np.random.default_rng([step.round, step.shard]).standard_normal(array.shape)
    step.push_delta(None, params)
job.load_final(params)
print(job.model_sha256)
"""


@pytest.mark.parametrize("bits", [32, 16, 8, pytest.param(4, marks=pytest.mark.main)])
def test_a_cluster_makes_the_model_of_a_run_without_one(shared_cluster, tmp_path, bits):
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(TRAINER)
    sizes = {"RAFTGRID_NUM_SHARDS": "2", "RAFTGRID_ROUNDS": "3"}
    local = subprocess.check_output([sys.executable, script, str(bits)], env=os.environ | sizes)

    name = f"encoded-{bits}"
    flags = ["--name", name, "--shards", 2, "--trainers", 2, "--rounds", 3, "--watch"]
    shared_cluster.run("train", script, *flags, "--", bits)
    assert shared_cluster.json("job", "audit", name)["model_sha256"] == local.decode().split()[-1]
