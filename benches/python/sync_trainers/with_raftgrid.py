"""raftgrid's DiLoCo. One trainer uploads the first model, and the others compare its SHA-256."""

import time

from synthetic import Trainer, argument_parser

import raftgrid

parser = argument_parser()
parser.add_argument("--bits", type=int, required=True, help="of gradients and updates")
args = parser.parse_args()
update_bits, encoding = (0, None) if args.bits == 32 else (args.bits, f"i{args.bits}")
job = raftgrid.init()
trainer = Trainer(args)


def run(step):
    step.load(trainer.params)
    loaded_s = time.monotonic()
    is_final = step.round == job.num_rounds - 1 and step.shard == 0
    trainer.note("load", step.round, step.shard, loaded_s, sha256=job.model_sha256 if is_final else None)
    state = step.state or trainer.first_state()
    trainer.local_steps(step.round, step.shard, state)
    trainer.note("push", step.round, step.shard)
    step.push_delta(None, trainer.params, encoding=encoding, state=state)


job.init_model(trainer.params, raftgrid.DiLoCo(), update_bits=update_bits)
for step in job.rounds():
    run(step)
