"""The block `raftgrid.DiLoCo` around a plain loop."""

import torch
from events import OUTER_LR, OUTER_MOMENTUM, argument_parser, note, note_load
from language_model import RANDOM_3B, load, update

import raftgrid

args = argument_parser().parse_args()
model, optimizer, rows = load(args)
outer = raftgrid.DiLoCo(lr=OUTER_LR, momentum=OUTER_MOMENTUM)
# No hub has a random base, so the cluster stores it.
options = dict(outer=outer, slow_links=args.bits == 4, store_frozen=args.model == RANDOM_3B)
with raftgrid.DiLoCo(model, optimizer, every=1, **options) as run:
    for batch in run.batches(torch.utils.data.DataLoader(rows, shuffle=True)):
        note_load(args, run.job, run.step)
        update(model, optimizer, batch)
        note(args, "push", run.step.round, run.step.shard)
