"""A script for torchrun that saves and resumes by itself. It makes no call to the cluster."""

import os
import sys

import torch
from torch import distributed

from raftgrid.gpu_report._scripts.workload import EVERY, STEPS, Workload


def main() -> None:
    os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")
    torch.use_deterministic_algorithms(True)
    work = Workload(may_simulate=False)  # gloo doesn't know a simulated device
    backend = "nccl" if work.settings["gpus"] == 2 else "gloo"  # NCCL needs a GPU for each rank
    distributed.init_process_group(backend)
    rank = distributed.get_rank()
    model = work.model()
    optimizer = torch.optim.Adam(model.parameters())
    first = 0
    if len(sys.argv) > 2:
        first, weights, moments = torch.load(sys.argv[2], map_location="cpu")
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)
    wrapped = torch.nn.parallel.DistributedDataParallel(model)
    os.makedirs("out", exist_ok=True)
    for step in range(first, STEPS):
        torch.manual_seed(step + STEPS * rank)
        work.backward(wrapped, step, rank)
        optimizer.step()
        done = step + 1
        if rank == 0 and done % EVERY == 0:
            torch.save((done, model.state_dict(), optimizer.state_dict()), f"out/step-{done}.pt")
    if rank == 0:
        work.finish(model, backend, resumed_at=first)
    distributed.barrier()
    distributed.destroy_process_group()
    os._exit(0)  # PyTorch can deadlock when it frees a DDP module with its gloo group


if __name__ == "__main__":
    main()
