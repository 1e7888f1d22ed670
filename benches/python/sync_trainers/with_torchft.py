"""torchft's DiLoCo over gloo, in float32. torchft quantizes only on GPUs."""

import sys
from datetime import timedelta

import torch
import torchft
from events import OUTER_LR, OUTER_MOMENTUM, note, peer_arguments
from synthetic import Trainer
from torchft.local_sgd import DiLoCo

TIMEOUT = timedelta(minutes=30)
"""gloo's default. torchft's is too short for a large model on a slow link."""

args = peer_arguments()
trainer = Trainer(args)
state = trainer.first_state()
# The parameters share their memory with the trainer's.
model = torch.nn.ParameterList(map(torch.from_numpy, trainer.params.values()))
# Without gradients, a step of this optimizer only calls DiLoCo's hook, which syncs.
inner = torch.optim.SGD(model.parameters())
outer = torch.optim.SGD(model.parameters(), lr=OUTER_LR, momentum=OUTER_MOMENTUM, nesterov=True)
store = torch.distributed.TCPStore(args.address, 0, is_master=True, wait_for_workers=False)
manager = torchft.Manager(
    pg=torchft.ProcessGroupGloo(TIMEOUT),
    load_state_dict=model.load_state_dict,
    state_dict=model.state_dict,
    min_replica_size=args.shards,
    use_async_quorum=False,
    init_sync=False,  # all trainers make the same first model
    timeout=TIMEOUT,
    quorum_timeout=TIMEOUT,
    connect_timeout=TIMEOUT,
    replica_id=f"shard-{args.shard}",
    rank=0,
    world_size=1,
    store_addr=args.address,
    store_port=store.port,
    hostname=args.address,
    lighthouse_addr=f"http://{args.rendezvous}",
)
with DiLoCo(manager, [model], inner, outer, sync_every=1):
    for round in range(args.rounds):
        note(args, "load", round, args.shard)
        trainer.local_steps(round, args.shard, state)
        note(args, "push", round, args.shard)
        inner.step()
        if manager.current_step() != round + 1:
            sys.exit(f"torchft dropped the sync of round {round}")
manager.shutdown()
