"""Measures the syncs of `raftgrid.Run`, and then the copies that a sync contains."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any

import torch

import raftgrid
from raftgrid._tensors import torch_module
from raftgrid.gpu_report._scripts.workload import Workload

_TURNS = 3


def main() -> None:
    work = Workload()
    layers = [torch.nn.Linear(999, 1000) for _ in range(work.settings["millions"])]
    model = torch.nn.Sequential(*layers).to(work.device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    run = raftgrid.Run(model, optimizer)
    seconds = run.state.setdefault("seconds", [])
    for _ in run.batches(range(_TURNS)):
        for parameter in model.parameters():
            parameter.grad = parameter.detach() + run.shard
        optimizer.step()
        optimizer.zero_grad()
        seconds.append(_seconds(work, run.sync))
    if not run.is_main:
        return
    times = {"sync": seconds}
    if work.device.type != "cpu":
        read = partial(torch_module.values, model)
        write = partial(torch_module.fill, model, read())
        times["copy from the device"] = [_seconds(work, read) for _ in range(_TURNS)]
        times["copy to the device"] = [_seconds(work, write) for _ in range(_TURNS)]
    work.finish(model, seconds=times)


def _seconds(work: Workload, action: Callable[[], Any]) -> float:
    wait = torch.cuda.synchronize if work.is_cuda else lambda: None
    wait()
    started_s = time.monotonic()
    action()
    wait()
    return time.monotonic() - started_s


if __name__ == "__main__":
    main()
