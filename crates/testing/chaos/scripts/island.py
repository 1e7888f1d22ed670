"""A trainer with several ranks, for the part `bits`. FSDP2 shards the model, and the state of
AdamW is so large that a trainer replays it after a crash."""

import argparse

import torch
import torch.distributed as dist
from torch.distributed.fsdp import fully_shard
from torch.utils.data import DataLoader, TensorDataset

import raftgrid

parser = argparse.ArgumentParser()
parser.add_argument("--batch", type=int, required=True)
parser.add_argument("--hidden", type=int, required=True)
parser.add_argument("--save", required=True)
args = parser.parse_args()

dist.init_process_group("gloo")
torch.manual_seed(0)
inputs = torch.randn(10_000, 8)
width = args.hidden
layers = [
    torch.nn.Linear(8, width),
    torch.nn.Dropout(0.1),
    torch.nn.Linear(width, width),
    torch.nn.Linear(width, 1),
]
model = fully_shard(torch.nn.Sequential(*layers))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
loader = DataLoader(
    TensorDataset(inputs, inputs.sum(dim=1, keepdim=True)), batch_size=args.batch, shuffle=True
)
with raftgrid.DiLoCo(model, optimizer, every=2) as run:
    for features, targets in run.batches(loader):
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(features), targets).backward()
        optimizer.step()
weight = model[0].weight.detach().full_tensor()
if dist.get_rank() == 0:
    weight.numpy().tofile(args.save)
dist.barrier()
dist.destroy_process_group()
