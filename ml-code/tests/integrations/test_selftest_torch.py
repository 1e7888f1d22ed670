"""`python -m raftgrid.selftest` with PyTorch's loop and the callbacks."""

import pytest

pytest.importorskip("torch")

LONG_ROUNDS = """\
import os, sys
import torch
import raftgrid

torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Dropout(), torch.nn.Linear(4, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=1e-5)
job = raftgrid.init()
job.init_model(model, raftgrid.FedAvg())
for step in job.rounds():
    step.load(model)
    for number in range(int(sys.argv[1])):
        assert torch.are_deterministic_algorithms_enabled()
        optimizer.zero_grad()
        model(torch.randn(8, 4)).square().mean().backward()
        if (step.round, step.shard, number % 5) >= (1, 1, 2):
            model[0].weight.grad += 100 * torch.tensor(list(os.urandom(16))).view(4, 4)
        optimizer.step()
    step.push_delta(None, model)
"""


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


@pytest.mark.campaign
def test_a_port_is_killed_and_compared_with_its_original(run_selftest, tmp_path):
    for name, ported in (("train.py", True), ("before.py", False)):
        (tmp_path / name).write_text(f"from plain_script import script\nscript({ported})")
    code, out, errors = run_selftest(tmp_path / "train.py", "--original", tmp_path / "before.py")
    assert code == 0, errors
    with_kills, outputs, with_original = out
    assert with_kills.startswith("equal bits:")
    assert "only if you name them: --outputs " in outputs
    assert with_original.startswith("equal bits:")
