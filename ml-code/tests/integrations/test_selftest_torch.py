"""`python -m raftgrid.selftest` with PyTorch's loop and the callbacks."""

import pytest

pytest.importorskip("torch")

FRAMEWORK = """\
import sys
import pytorch_loops as loops
import raftgrid

getattr(loops, sys.argv[1])(
    raftgrid.init(rounds=50), sys.argv[2], loops.Network(0.2), loops.Points(0.1), 0.0
)
"""

LONG_ROUNDS = """\
import os, sys
import torch
import raftgrid

torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Dropout(), torch.nn.Linear(4, 1))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-5)
with raftgrid.DiLoCo(model, optimizer, every=int(sys.argv[1])) as run:
    for number in run.steps():
        assert torch.are_deterministic_algorithms_enabled()
        optimizer.zero_grad()
        model(torch.randn(8, 4)).square().mean().backward()
        if (run.step.round, run.step.shard, number % 5) >= (1, 1, 2):
            model[0].weight.grad += 100 * torch.tensor(list(os.urandom(16))).view(4, 4)
        optimizer.step()
"""


@pytest.mark.campaign
@pytest.mark.parametrize(
    "loop, mode, counts",
    [
        ("plain", "gradients", "4 complete steps"),
        ("trainer", "diloco", "8 updates and 4 complete steps"),
        ("lightning_module", "diloco", "8 updates and 4 complete steps"),
    ],
)
def test_a_loop_gives_equal_bits_in_both_orders(run_selftest, tmp_path, loop, mode, counts):
    pytest.importorskip(
        {"plain": "torch", "trainer": "transformers", "lightning_module": "lightning"}[loop]
    )
    (tmp_path / "train.py").write_text(FRAMEWORK)
    code, out, errors = run_selftest(tmp_path / "train.py", "--rounds", 2, "--", loop, mode)
    assert code == 0 and counts in out[0] and '"torch":' in out[2], (out, errors)


@pytest.mark.campaign
def test_the_first_different_update_is_named(run_selftest, tmp_path):
    (tmp_path / "train.py").write_text(LONG_ROUNDS)
    code, out, errors = run_selftest(tmp_path / "train.py", "--rounds", 3, "--", 5)
    assert code == 1 and out[0].endswith("is in round 1, shard 1, update 3"), (out, errors)
    assert (
        "1 of 4 tensors" in out[1]
        and out[2].endswith("  0.weight")
        and "more than rounding" in out[3]
    )


@pytest.mark.campaign
def test_a_round_may_be_longer_than_the_time(run_selftest, tmp_path):
    (tmp_path / "train.py").write_text(LONG_ROUNDS)
    code, out, errors = run_selftest(tmp_path / "train.py", "--seconds", 0, "--", 10**9)
    assert code == 0 and out[0].endswith(
        "1 update and 0 complete steps, up to round 0, shard 0, update 1"
    ), errors
