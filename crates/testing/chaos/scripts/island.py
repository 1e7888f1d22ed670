"""A trainer with several ranks, for the part `bits`. FSDP2 shards the model, and the momentum of
its ranks is so large that a trainer replays it after a crash."""

import argparse

import torch
import torch.distributed as dist
from torch.distributed.fsdp import fully_shard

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
job = raftgrid.init()
job.init_model(model, raftgrid.DiLoCo())
for step in job.rounds():
    step.load(model)
    own = [each.detach().to_local() for each in model.parameters()]
    velocities = step.state or [torch.zeros_like(each, dtype=torch.float64) for each in own]
    features = inputs[step.rows(len(inputs), args.batch)]
    torch.nn.functional.mse_loss(model(features), features.sum(dim=1, keepdim=True)).backward()
    for parameter, velocity in zip(model.parameters(), velocities):
        velocity.mul_(0.9).add_(parameter.grad.to_local())
        parameter.detach().to_local().sub_(velocity.float(), alpha=1e-4)
    step.push_delta(None, model, state=velocities)
job.load_final(model)
weight = model[0].weight.detach().full_tensor()
if dist.get_rank() == 0:
    weight.numpy().tofile(args.save)
dist.barrier()
dist.destroy_process_group()
