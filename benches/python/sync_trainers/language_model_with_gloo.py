"""DiLoCo over gloo. Each round ends with one flushed checkpoint of the model and of all
optimizers."""

import shutil
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from events import OUTER_LR, OUTER_MOMENTUM, note, peer_arguments
from language_model import load, update

args = peer_arguments()
model, optimizer, rows = load(args)
trained = [each.detach() for each in model.parameters() if each.requires_grad]
anchors = [each.clone() for each in trained]
outer = torch.optim.SGD(anchors, lr=OUTER_LR, momentum=OUTER_MOMENTUM, nesterov=True)
dist.init_process_group(
    "gloo", init_method=f"tcp://{args.rendezvous}", rank=args.shard, world_size=args.shards
)
for round in range(args.rounds):
    note(args, "load", round, args.shard)
    checkpoint = Path(args.events).with_name(f"checkpoint-{round % 2}")
    if args.shard == 0:
        shutil.rmtree(checkpoint, ignore_errors=True)
    update(model, optimizer, rows[(round * args.shards + args.shard) % len(rows)][None])
    note(args, "push", round, args.shard)
    for anchor, own in zip(anchors, trained):
        anchor.grad = (anchor - own).div_(args.shards)
    for work in [dist.all_reduce(anchor.grad, async_op=True) for anchor in anchors]:
        work.wait()
    outer.step()
    outer.zero_grad()
    for anchor, own in zip(anchors, trained):
        own.copy_(anchor)
    states = {
        "outer": outer.state_dict()["state"],
        f"inner-{args.shard}": optimizer.state_dict()["state"],
    }
    dcp.save(
        {"model": trained, **states},
        storage_writer=dcp.FileSystemWriter(checkpoint, sync_files=True),
    )
