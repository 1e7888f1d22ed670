"""`raftgrid.Run` on a simulated device: its bits, and what crosses to the host."""

from collections import Counter
from unittest import mock

import pytest

pytest.importorskip("torch")

import plain_script
import torch
from forked_jobs import assert_same_files
from toy_training import on_device

import raftgrid

WIDTH = 64
EVERY = 3


def script(_, dtype, is_on_device):
    device = "cpu"
    traffic = Counter()
    if is_on_device:
        import simulated_device

        device = simulated_device.DEVICE
        traffic = simulated_device.traffic
    torch.manual_seed(0)
    model = torch.nn.Linear(WIDTH, WIDTH, bias=False)
    model.weight = torch.nn.Parameter(model.weight.detach().to(dtype).to(device))
    optimizer = torch.optim.AdamW(model.parameters(), foreach=False)
    run = raftgrid.Run(model, optimizer, every=EVERY)
    before = {}
    for step in run.batches(range(4 * EVERY)):
        before[step] = traffic.copy()
        model.weight.grad = model.weight.detach() - run.shard
        run.record(loss=model.weight.grad.sum())
        optimizer.step()
        optimizer.zero_grad()
    torch.save(model.weight.detach().cpu(), "final.pt")
    torch.save({step: dict(counts) for step, counts in before.items()}, "traffic")


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16], ids=str)
def test_a_device_gives_the_bits_of_the_cpu_within_its_budget(jobs, dtype):
    on_cpu = jobs.port(script, 2, dtype=dtype, is_on_device=False).folders[0]
    folder = jobs.port(script, 2, [2], dtype=dtype, is_on_device=True).folders[0]
    assert torch.equal(torch.load(on_cpu / "final.pt"), torch.load(folder / "final.pt"))

    before = torch.load(folder / "traffic")
    assert before[2 * EVERY] == before[3 * EVERY - 1], "only a sync touches the host"
    of_round = Counter(before[3 * EVERY]) - Counter(before[2 * EVERY])
    weights_and_moments = 3 * dtype.itemsize * WIDTH**2
    weights = dtype.itemsize * WIDTH**2
    # One wait is for the metric, and one for each direction of the weights.
    assert of_round == {"to host": weights_and_moments, "to device": weights, "waits": 3}


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16], ids=str)
def test_one_shard_on_a_device_with_kills_equals_the_script_before_the_port(jobs, dtype):
    """Its dropout draws from the generator of the device."""
    script = on_device(plain_script.script)
    options = {"dtype": dtype, "accumulation": 2}
    port = jobs.port(script, 1, [1, 4], **options)
    assert_same_files(jobs.original(script, **options), port.folders[0])


def test_a_restore_and_a_sync_keep_the_tensors_that_a_cuda_graph_would_hold(jobs):
    def script(_):
        model = torch.nn.Linear(WIDTH, WIDTH, dtype=torch.bfloat16)
        optimizer = torch.optim.AdamW(model.parameters())
        run = raftgrid.Run(model, optimizer, every=EVERY)

        def update():
            optimizer.zero_grad(set_to_none=False)
            model(torch.ones(WIDTH, dtype=torch.bfloat16)).sum().backward()
            optimizer.step()
            return [model.weight, model.weight.grad, *optimizer.state[model.weight].values()]

        held = update()  # the warm-up before a capture
        addresses = [each.data_ptr() for each in held]
        for _ in run.batches(range(4 * EVERY)):
            assert [each.data_ptr() for each in update()] == addresses

    jobs.port(script, 1, [2])


def test_the_ranks_exchange_nothing_between_two_syncs(jobs):
    def script(_):
        run = raftgrid.Run(torch.nn.Linear(1, 1, bias=False).apply(zero), every=EVERY)
        counted = mock.Mock(wraps=torch.distributed.all_gather_object)
        torch.distributed.all_gather_object = counted
        calls = [counted.call_count for _ in run.batches(range(2 * EVERY))]
        assert calls == EVERY * calls[:1] + EVERY * calls[-1:] and calls[0] < calls[-1]

    def zero(layer):
        torch.nn.init.zeros_(layer.weight)

    jobs.port(script, 1, ranks=2)
