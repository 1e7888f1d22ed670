"""raftgrid's DiLoCo. One trainer uploads the first model, and the others compare its SHA-256."""

from events import OUTER_LR, OUTER_MOMENTUM, argument_parser, note, note_load
from synthetic import Trainer

import raftgrid

args = argument_parser().parse_args()
job = raftgrid.init()
trainer = Trainer(args)


def run(step):
    step.load(trainer.params)
    note_load(args, job, step)
    state = step.state or trainer.first_state()
    trainer.local_steps(step.round, step.shard, state)
    note(args, "push", step.round, step.shard)
    step.push_delta(None, trainer.params, state=state)


job.init_model(
    trainer.params, raftgrid.DiLoCo(lr=OUTER_LR, momentum=OUTER_MOMENTUM), bits=args.bits
)
for step in job.rounds():
    run(step)
