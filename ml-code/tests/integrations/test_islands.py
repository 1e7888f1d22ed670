"""Trainers with several ranks, with DDP or FSDP2 inside."""

import pytest
import safetensors.numpy

pytestmark = pytest.mark.campaign

SCRIPT = """
import os, signal, sys
from pathlib import Path
import torch, torch.distributed as dist
from torch import nn
from torch.distributed.fsdp import fully_shard
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset
import raftgrid

marks = Path(sys.argv[1])
wrapper = sys.argv[2]
dist.init_process_group("gloo")
torch.manual_seed(0)
frozen = nn.Linear(1, 1).requires_grad_(False)
model = nn.Sequential(nn.Linear(8, 401), nn.Dropout(), nn.Linear(401, 400), nn.Linear(400, 1))
model.append(frozen)
inputs = torch.randn(144, 8)
if wrapper == "ddp":
    model = nn.parallel.DistributedDataParallel(model)
else:
    for part in [model[2], model] if wrapper == "fsdp" else [model[2]]:
        fully_shard(part)
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)
run = raftgrid.Run(model, optimizer, every=3)
data = run.shard_of(TensorDataset(inputs, inputs.sum(dim=1, keepdim=True)))
for features, targets in run.batches(DataLoader(data, 4, sampler=DistributedSampler(data))):
    loss = nn.functional.mse_loss(model(features), targets)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    mark = marks / f"killed-{run.position}-{dist.get_rank()}"
    if mark.name in sys.argv and not mark.exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    if "write" in sys.argv:
        frozen.weight.to_local().add_(1)  # only rank 0 has a part
    with torch.no_grad():
        model(features)  # leaves whole tensors in FSDP2's root
dist.barrier()
dist.destroy_process_group()
"""


@pytest.fixture
def train(shared_cluster, tmp_path):
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(SCRIPT)

    def run(name, ranks, *words):
        flags = ["--name", name, "--processes", ranks, "--watch"]
        return shared_cluster.run("train", script, *flags, "--", tmp_path, *words, check=False)

    return run


@pytest.mark.parametrize("wrapper, ranks", [("ddp", 3), ("fsdp", 2)])
def test_kills_of_ranks_change_no_bit(shared_cluster, train, tmp_path, wrapper, ranks):
    audits = []
    for name, kills in ((f"calm-{wrapper}", []), (wrapper, ["killed-7-0", "killed-10-1"])):
        done = train(name, ranks, wrapper, *kills)
        assert done.returncode == 0, done.stderr
        audits.append(shared_cluster.json("job", "audit", name))
    assert len(list(tmp_path.glob("killed-*"))) == 2
    assert audits[0]["model_sha256"] == audits[1]["model_sha256"]
    assert audits[1]["reproducible"] == "yes"
    shared_cluster.run("artifact", "get", f"{wrapper}/model@latest", tmp_path / "model")
    names = safetensors.numpy.load_file(tmp_path / "model")
    assert "3.weight" in names and "4.weight" not in names


def test_ranks_that_do_not_share_their_gradients_are_refused(train):
    assert "wrap the model in DistributedDataParallel" in train("apart", 2, "one-layer").stderr


def test_a_rank_notices_alone_that_its_part_of_a_frozen_tensor_has_changed(train):
    assert "frozen tensor `4.weight` has changed" in train("write", 2, "fsdp", "write").stderr
