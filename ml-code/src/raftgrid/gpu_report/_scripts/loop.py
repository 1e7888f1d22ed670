"""A PyTorch loop with `raftgrid.Run`. With the argument `plain`, it runs without."""

import sys

import torch

import raftgrid
from raftgrid.gpu_report._scripts.workload import EVERY, STEPS, Workload


def main() -> None:
    work = Workload()
    model = work.model()
    optimizer = torch.optim.Adam(model.parameters())
    run = None if sys.argv[2:] == ["plain"] else raftgrid.Run(model, optimizer, every=EVERY)
    if run is None:
        torch.use_deterministic_algorithms(True)  # as `Run` does
    for step in run.batches(range(STEPS)) if run else range(STEPS):
        work.backward(model, step, run.shard if run else 0)
        optimizer.step()
    work.finish(model)


if __name__ == "__main__":
    main()
