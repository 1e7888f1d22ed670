"""DiLoCo with one all-reduce of gloo in each round. It tolerates no fault, and stores nothing."""

import torch
import torch.distributed as dist
from events import OUTER_LR, OUTER_MOMENTUM, note, peer_arguments
from synthetic import Trainer

args = peer_arguments()
trainer = Trainer(args)
state = trainer.first_state()
local = torch.from_numpy(trainer.values)
model = local.clone()
momentum = torch.zeros_like(local)
dist.init_process_group(
    "gloo", init_method=f"tcp://{args.rendezvous}", rank=args.shard, world_size=args.shards
)
for round in range(args.rounds):
    note(args, "load", round, args.shard)
    trainer.local_steps(round, args.shard, state)
    note(args, "push", round, args.shard)
    delta = torch.sub(model, local, out=local)
    dist.all_reduce(delta)
    delta /= args.shards
    momentum.mul_(OUTER_MOMENTUM).add_(delta)
    model.sub_(delta.add_(momentum, alpha=OUTER_MOMENTUM), alpha=OUTER_LR)
    local.copy_(model)
