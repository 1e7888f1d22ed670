"""A loop with `raftgrid.Run` and a delay, for the part `bits`. Its state is so large that no
gradient waits for it, so a new process may have to replay rounds."""

import argparse

import torch

import raftgrid

EVERY = 4
DELAY = 2

parser = argparse.ArgumentParser()
parser.add_argument("--batch", type=int, required=True)
parser.add_argument("--hidden", type=int, required=True)
parser.add_argument("--save", required=True)
parser.add_argument("--rounds", type=int, required=True)
args = parser.parse_args()

torch.manual_seed(0)
width = args.hidden
model = torch.nn.Sequential(
    torch.nn.Linear(8, width),
    torch.nn.Dropout(0.1),
    torch.nn.Linear(width, width),
    torch.nn.Linear(width, 1),
)
optimizer = torch.optim.Adam(model.parameters(), 1e-4)
run = raftgrid.Run(model, optimizer, every=EVERY, delay=DELAY)
torch.manual_seed(run.shard)
for _ in run.batches(range(args.rounds * EVERY)):
    features = torch.randn(args.batch, 8)
    torch.nn.functional.mse_loss(model(features), features.sum(dim=1, keepdim=True)).backward()
    optimizer.step()
    optimizer.zero_grad()
if run.is_main:
    model[0].weight.detach().numpy().tofile(args.save)
