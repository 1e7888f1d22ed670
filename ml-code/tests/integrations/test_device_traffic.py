"""`raftgrid.Run` on a simulated device: its bits, and what crosses to the host."""

from collections import Counter

import pytest

torch = pytest.importorskip("torch")

WIDTH = 64
EVERY = 3


def script(_, dtype, is_on_device):
    import raftgrid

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
    on_device = jobs.port(script, 2, [2], dtype=dtype, is_on_device=True).folders[0]
    assert torch.equal(torch.load(on_cpu / "final.pt"), torch.load(on_device / "final.pt"))

    before = torch.load(on_device / "traffic")
    assert before[2 * EVERY] == before[3 * EVERY - 1], "only a sync touches the host"
    of_round = Counter(before[3 * EVERY]) - Counter(before[2 * EVERY])
    weights_and_moments = 3 * dtype.itemsize * WIDTH**2
    assert of_round == {"to host": weights_and_moments, "to device": 4 * WIDTH**2, "waits": 1}
