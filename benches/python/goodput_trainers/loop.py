"""A PyTorch loop with `raftgrid.Run` and Adam."""

import torch
from pace import SETTINGS, lasting

import raftgrid

weights = torch.nn.Parameter(torch.zeros(SETTINGS["parameters"]))
optimizer = torch.optim.Adam([weights])
run = raftgrid.Run([weights], optimizer, every=SETTINGS["every"], delay=SETTINGS["delay"])
torch.manual_seed(run.shard)
for _ in run.batches(range(10**9)):
    with lasting(SETTINGS["step_s"] / SETTINGS["every"]):
        weights.grad = torch.randn_like(weights)
        optimizer.step()
        optimizer.zero_grad()
