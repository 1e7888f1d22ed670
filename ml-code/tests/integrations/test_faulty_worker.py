"""A state that a loop takes after an evaluation has its weights, and so its worker's faults."""

import json

import pytest

pytest.importorskip("torch")
pytestmark = pytest.mark.campaign

TRAINER = """
import os, pathlib, sys, numpy as np, torch, raftgrid

def damage_the_momentum(pid):
    for path in pathlib.Path(f"/proc/{pid}/fd").iterdir():
        if path.exists() and "memfd" in str(path.readlink()):
            with path.open("rb") as file:
                is_state = b"momentum/" in file.read(200)
            if is_state:
                with path.open("r+b") as file:
                    file.seek(-4, 2)
                    file.write(np.float32(7).tobytes())

def is_first_time(event):
    marker = pathlib.Path(sys.argv[1], event)
    is_new = os.environ["RAFTGRID_NODE"] == "faulty" and not marker.exists()
    if is_new:
        marker.touch()
    return is_new

weights = torch.nn.Parameter(torch.zeros(40_000))
optimizer = torch.optim.SGD([weights], lr=0.1)
run = raftgrid.Run([weights], optimizer, every=10, outer=raftgrid.DiLoCo())
torch.manual_seed(run.shard)
for epoch in run.epochs(10):
    for _ in run.batches(range(2)):
        if "crash" in sys.argv and epoch == 3 and is_first_time("crash"):
            os._exit(1)
        if sys.argv[2:] and epoch == 6 and is_first_time("damage"):
            damage_the_momentum(sys.argv[2])
        weights.grad = weights.detach() - torch.rand_like(weights)
        optimizer.step()
"""


@pytest.mark.parametrize("earlier", [[], ["crash"]], ids=["first restart", "later restart"])
def test_the_state_from_a_wrong_model_is_not_used(cluster, worker, tmp_path, earlier):
    grid = cluster(workers=0)
    worker(grid, "sound", "--slots", "1")
    faulty = worker(grid, "faulty", "--slots", "1")
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(TRAINER)

    def train(name, *arguments):
        flags = ["--name", name, "--shards", 2, "--watch"]
        grid.run("train", script, *flags, "--", tmp_path, *arguments)
        return json.loads(grid.run("-o", "json", "job", "audit", name, check=False).stdout)

    calm = train("calm")
    damaged = train("damaged", faulty.pid, *earlier)
    assert [it["node"] for it in damaged["faulty_nodes"]] == ["faulty"]
    assert damaged["model_sha256"] == calm["model_sha256"]
    assert damaged["mismatches"] == 0
