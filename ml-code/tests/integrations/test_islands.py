"""Trainers with several ranks, with DDP or FSDP2 inside."""

import json
import os
import subprocess
import sys

import pytest
import safetensors.numpy
from dev_cluster import SOURCES

ROUNDS = 4
SHARDS = 2
EVERY = 3
BATCH = 4
SCRIPT = f"""
import json, os, signal, sys
from pathlib import Path
import torch, torch.distributed as dist
from torch.distributed.fsdp import fully_shard
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset
import raftgrid

marks = Path(sys.argv[1])
wrapper = sys.argv[2]
dies = "die" in sys.argv
dist.init_process_group("gloo")
job = raftgrid.init(rounds={ROUNDS}, num_shards={SHARDS})
torch.manual_seed(0)
layers = [
    torch.nn.Linear(8, 401),
    torch.nn.Dropout(0.1),
    torch.nn.Linear(401, 400),
    torch.nn.Linear(400, 1),
]
layers.append(torch.nn.Linear(1, 1).requires_grad_(False))
torch.nn.init.ones_(layers[-1].weight)
model = torch.nn.Sequential(*layers)
inputs = torch.randn(1000, 8)
if wrapper == "ddp":
    model = torch.nn.parallel.DistributedDataParallel(model)
elif wrapper != "none":
    for part in [layers[2], model] if wrapper == "fsdp" else [layers[2]]:
        fully_shard(part)
data = TensorDataset(torch.arange(1000), inputs, inputs.sum(dim=1, keepdim=True))
loader = DataLoader(data, batch_size={BATCH}, sampler=DistributedSampler(data))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)
with torch.no_grad():
    model(inputs[:1])  # an evaluation before the training
with raftgrid.DiLoCo(getattr(model, "module", model), optimizer, every={EVERY}, job=job) as run:
    for rows, features, targets in run.batches(loader):
        loss = torch.nn.functional.mse_loss(model(features), targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        run.log(loss=loss)
        moments = [state["exp_avg"] for state in optimizer.state.values()]
        own = sum(
            (each.to_local() if hasattr(each, "to_local") else each).numel() for each in moments
        )
        note = dict(rows=rows.tolist(), share=own / sum(each.numel() for each in moments))
        (marks / f"{{run.global_step}} {{run.step.shard}} {{job.rank}}.json").write_text(
            json.dumps(note)
        )
        for place in [(2, 0, 0), (3, 0, 1)] if dies else []:
            if (run.step.round, run.step.shard, job.rank) != place:
                continue
            if not (marks / str(place)).exists():
                (marks / str(place)).touch()
                os.kill(os.getpid(), signal.SIGKILL)
        if "write" in sys.argv:
            layers[-1].weight.to_local().add_(1)  # only rank 0 has a part
        with torch.no_grad():
            model(features)  # leaves whole tensors in FSDP2's root
        if run.step.is_replay:
            (marks / "replay").touch()
if job.rank == 0:
    print("model", job.model_sha256)
dist.barrier()
dist.destroy_process_group()
"""


def torchrun(marks, *words):
    """Runs the script with two ranks, without a cluster."""
    marks.mkdir()
    script = marks / "train.py"
    script.write_text(SCRIPT)
    flags = [
        "--nnodes=1",
        "--nproc-per-node=2",
        "--rdzv-backend=c10d",
        "--rdzv-endpoint=127.0.0.1:0",
    ]
    command = [
        sys.executable,
        "-m",
        "torch.distributed.run",
        *flags,
        "--local-addr=127.0.0.1",
        script,
        marks,
        *words,
    ]
    environ = {**os.environ, "PYTHONPATH": str(SOURCES), "GLOO_SOCKET_IFNAME": "lo"}
    return subprocess.run(command, env=environ, capture_output=True, text=True)


@pytest.mark.campaign
@pytest.mark.parametrize("wrapper, ranks", [("ddp", 3), ("fsdp", 2)])
def test_each_rank_gets_its_own_rows_and_kills_of_ranks_change_no_bit(
    cluster, tmp_path, wrapper, ranks
):
    grid = cluster(workers=1, slots=1)
    script = tmp_path / "script" / "train.py"
    marks = tmp_path / "marks"
    script.parent.mkdir()
    script.write_text(SCRIPT)

    def train(name, *words):
        (marks / name).mkdir(parents=True)
        flags = [
            "--name",
            name,
            "--shards",
            SHARDS,
            "--trainers",
            1,
            "--rounds",
            ROUNDS,
            "--processes",
            ranks,
        ]
        grid.run("train", script, *flags, "--watch", "--", marks / name, wrapper, *words)
        return grid.json("job", "audit", name)["model_sha256"]

    assert train("calm") == train("killed", "die")
    assert {"(2, 0, 0)", "(3, 0, 1)", "replay"} <= {
        mark.name for mark in (marks / "killed").iterdir()
    }
    grid.run("artifact", "get", "killed/model@latest", tmp_path / "model")
    assert (
        "3.weight" in (names := safetensors.numpy.load_file(tmp_path / "model"))
        and "4.weight" not in names
    )
    notes = [json.loads(file.read_text()) for file in (marks / "calm").glob("*.json")]
    rows = [row for note in notes for row in note["rows"]]
    assert len(rows) == len(set(rows)) == ROUNDS * SHARDS * EVERY * ranks * BATCH
    assert wrapper == "ddp" or max(note["share"] for note in notes) < 0.51


@pytest.mark.campaign
@pytest.mark.parametrize("wrapper", ["none", "one-layer"])
def test_ranks_that_do_not_share_their_gradients_are_refused(tmp_path, wrapper):
    done = torchrun(tmp_path / "marks", wrapper)
    assert done.returncode != 0 and "wrap the model in DistributedDataParallel" in done.stderr


@pytest.mark.campaign
def test_without_a_cluster_fsdp_trains_the_model_that_ddp_trains(tmp_path):
    def losses(wrapper):
        done = torchrun(tmp_path / wrapper, wrapper)
        assert done.returncode == 0, done.stderr
        return [
            float(line.split("loss=")[1])
            for line in done.stdout.splitlines()
            if line.startswith("round ")
        ]

    sharded = losses("fsdp")
    assert len(sharded) == ROUNDS and min(sharded) < sharded[0] / 2
    assert sharded == pytest.approx(losses("ddp"), rel=1e-3)


@pytest.mark.campaign
def test_a_rank_notices_alone_that_its_part_of_a_frozen_tensor_has_changed(tmp_path):
    done = torchrun(tmp_path / "marks", "fsdp", "write")
    assert done.returncode != 0 and "frozen tensor `4.weight` has changed" in done.stderr
