"""DiLoCo with one local step in each round. The optimizer's state belongs to the shard."""

import torch
from events import OUTER_LR, OUTER_MOMENTUM, argument_parser, note, note_load
from language_model import RANDOM_3B, load, update

import raftgrid

args = argument_parser().parse_args()
model, optimizer, rows = load(args)
outer = raftgrid.DiLoCo(lr=OUTER_LR, momentum=OUTER_MOMENTUM)
job = raftgrid.init()
# No hub has a random base, so the cluster stores it.
job.init_model(model, outer, bits=args.bits, store_frozen=args.model == RANDOM_3B)
for step in job.rounds():
    step.load(model)
    if step.round and not step.is_continued:
        optimizer.load_state_dict(step.state)
    batch = torch.utils.data.default_collate([rows[row] for row in step.rows(len(rows), 1)])
    note_load(args, job, step)
    update(model, optimizer, batch)
    note(args, "push", step.round, step.shard)
    step.push_delta(None, model, state=optimizer.state_dict())
