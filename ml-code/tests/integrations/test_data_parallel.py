"""DataParallel with S shards follows plain PyTorch with S times the batch."""

import contextlib
import os
import subprocess
import sys

import pytest
from dev_cluster import SOURCES

import raftgrid

torch = pytest.importorskip("torch")
from torch.nn.utils import clip_grad_norm_, clip_grad_value_  # noqa: E402
from torch.optim import lr_scheduler  # noqa: E402
from torch.utils.data import DataLoader, TensorDataset  # noqa: E402

SHARDS = 3
BATCH = 4
ACCUMULATE = 2
EPOCHS = 3
UPDATES = 15
OPTIMIZERS = {
    "sgd": lambda groups: torch.optim.SGD(
        groups, 0.1, momentum=0.9, nesterov=True, weight_decay=0.01
    ),
    "adam": lambda groups: torch.optim.Adam(groups, 0.02, weight_decay=0.1),
    "adamw": lambda groups: torch.optim.AdamW(groups, 0.02, weight_decay=0.1),
}
SCHEDULERS = {
    "warm-up": lambda optimizer: lr_scheduler.LambdaLR(
        optimizer, lambda update: min(update / 4, 1 - update / 20)
    ),
    "one cycle": lambda optimizer: lr_scheduler.OneCycleLR(
        optimizer, [0.05, 0.01], UPDATES
    ),  # also the momentum
    "by hand": lambda optimizer: None,
}


class Network(torch.nn.Module):
    """Only some rows pass the layer `rare`, so it often has no gradient, or one in only some
    shards."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.first, self.rare, self.last = (torch.nn.Linear(6, size).double() for size in (6, 1, 1))

    def forward(self, inputs):
        outputs = self.last(self.first(inputs).tanh())
        is_rare = inputs[:, :1] > 1.9
        return outputs + is_rare * self.rare(inputs) if is_rare.any() else outputs


def train(shards, make_optimizer, make_scheduler, clip):
    """Without shards, it is plain PyTorch. Returns the model."""
    network = Network()
    inputs = torch.randn(120, 6).double()
    loader = DataLoader(
        TensorDataset(inputs, 3 * inputs.sum(1, keepdim=True)), BATCH * (1 if shards else SHARDS)
    )
    biases = [each for each in network.parameters() if each.ndim == 1]
    weights = [each for each in network.parameters() if each.ndim == 2]
    optimizer = make_optimizer(
        [{"params": weights}, {"params": biases, "lr": 0.01, "weight_decay": 0.0}]
    )
    scheduler = make_scheduler(optimizer)
    job = shards and raftgrid.init(num_shards=shards)
    with raftgrid.DataParallel(network, optimizer, job=job) if shards else contextlib.nullcontext():
        for _ in range(EPOCHS):
            for number, (rows, targets) in enumerate(loader):
                ((network(rows) - targets).square().mean() / ACCUMULATE).backward()
                if (number + 1) % ACCUMULATE:
                    continue
                clip(network)
                optimizer.step()
                optimizer.zero_grad()
                if scheduler is None:
                    optimizer.param_groups[0]["lr"] *= 0.9
                else:
                    scheduler.step()
    return network.state_dict()


CLIPS = {
    "none": lambda network: None,
    "all": lambda network: clip_grad_norm_(network.parameters(), 12.0),
    "some": lambda network: torch.nn.utils.clip_grad_norm_(
        network.first.parameters(), max_norm=1.0
    ),
}


@pytest.mark.parametrize("clip", CLIPS)
@pytest.mark.parametrize("scheduler", SCHEDULERS)
@pytest.mark.parametrize("optimizer", OPTIMIZERS)
def test_shards_follow_one_process_with_a_larger_batch(optimizer, scheduler, clip):
    settings = OPTIMIZERS[optimizer], SCHEDULERS[scheduler], CLIPS[clip]
    torch.testing.assert_close(train(SHARDS, *settings), train(0, *settings), rtol=1e-9, atol=1e-9)


def clip_twice(network):
    for layer in (network.first, network.last):
        clip_grad_norm_(layer.parameters(), 1.0)


def clip_and_scale(network):
    CLIPS["all"](network)
    network.first.weight.grad.data /= 2


@pytest.mark.parametrize(
    "optimizer, clip, why",
    [
        (torch.optim.RMSprop, CLIPS["none"], "but not torch.optim.rmsprop.RMSprop"),
        (lambda groups: torch.optim.Adam(groups, amsgrad=True), CLIPS["none"], "setting amsgrad"),
        (
            lambda groups: torch.optim.Adam(groups[:1]),
            CLIPS["all"],
            r"py:\d+: .* only what the optimizer trains",
        ),
        (torch.optim.Adam, clip_and_scale, "of the final gradient"),
        (torch.optim.Adam, clip_twice, r"test_data_parallel.py:\d+: DataParallel clips once"),
        (
            torch.optim.Adam,
            lambda network: clip_grad_value_(network.parameters(), 1.0),
            "only with clip_grad_norm_",
        ),
        (
            torch.optim.Adam,
            lambda network: clip_grad_norm_(network.parameters(), 1.0, "inf"),
            "Euclidean",
        ),
    ],
)
def test_a_loop_that_the_job_can_not_follow_is_refused(optimizer, clip, why):
    with pytest.raises(raftgrid.RaftgridError, match=why):
        train(SHARDS, optimizer, SCHEDULERS["by hand"], clip)
    parameter = torch.nn.Parameter(torch.zeros(1))
    parameter.grad = torch.ones(1)
    clip_grad_norm_(parameter, 0.5)
    assert parameter.grad < 0.6, "after the block, PyTorch clips again"


SCRIPT = """
import torch, raftgrid
torch.manual_seed(0)
x = torch.randn(96, 8)
model = torch.nn.Sequential(torch.nn.Linear(8, 2000), torch.nn.Tanh(), torch.nn.Linear(2000, 1))
optimizer = torch.optim.AdamW(
    [{"params": model[0].parameters(), "lr": 0.01}, {"params": model[2].parameters()}]
)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 0.1)
with raftgrid.DataParallel(model, optimizer) as run:
    for inputs, in torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x), 4):
        (model(inputs) - inputs.sum(1, keepdim=True)).square().mean().backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        optimizer.zero_grad()
        scheduler.step()
print(run.job.model_sha256)
"""


@pytest.mark.campaign
def test_replicas_and_workers_clip_and_schedule_with_the_bits_of_one_process(cluster, tmp_path):
    (tmp_path / "code").mkdir()
    (script := tmp_path / "code" / "train.py").write_text(SCRIPT)
    environ = {**os.environ, "RAFTGRID_NUM_SHARDS": "3", "PYTHONPATH": str(SOURCES)}
    alone = subprocess.run(
        [sys.executable, "-B", script], env=environ, check=True, capture_output=True, text=True
    )
    grid = cluster(workers=3, slots=1)
    for who in ("replicas", "workers"):
        grid.run(
            "train",
            script,
            "--name",
            who,
            *f"--shards 3 --trainers 3 --rounds 8 --aggregators {who} --watch".split(),
        )
        audit = grid.json("job", "audit", who)
        assert (audit["model_sha256"], audit["rounds"]) == (alone.stdout.split()[-1], 8)
        grid.run("job", "audit", who, "--recompute")
