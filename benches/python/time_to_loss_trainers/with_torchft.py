"""torchft's DiLoCo over gloo. After a delay, it takes the mean of both models, as raftgrid does."""

import copy
import os
import socket

import torch
import torchft
from torchft.local_sgd import DiLoCo
from toy import EVERY, SHARDS, Trainer

trainer = Trainer()
settings = trainer.settings
shard = int(os.environ["SHARD"])
store = torch.distributed.TCPStore(socket.gethostname(), 0, is_master=True, wait_for_workers=False)
manager = torchft.Manager(
    pg=torchft.ProcessGroupGloo(),
    load_state_dict=trainer.load_state_dict,
    state_dict=trainer.state_dict,
    min_replica_size=SHARDS - 1,
    use_async_quorum=False,
    init_sync=False,  # all trainers load the same first model
    replica_id=f"shard-{shard}",
    rank=0,
    world_size=1,
    store_addr=store.host,
    store_port=store.port,
)
outer = torch.optim.SGD(trainer.model.parameters(), 1.0, settings.momentum, nesterov=True)
common_model = {}
outer.register_step_post_hook(
    lambda *_: common_model.update(copy.deepcopy(trainer.model.state_dict()))
)
with DiLoCo(
    manager,
    [trainer.model],
    trainer.optimizer,
    outer,
    EVERY,
    use_bucketization=True,
    fragment_sync_delay=settings.delay,
    fragment_update_alpha=0.5 if settings.delay else 0.0,
):
    # The manager counts the syncs. A new trainer takes that count from the others when it heals.
    while manager.current_step() * EVERY < settings.steps:
        for offset in range(EVERY):
            trainer.step(manager.current_step() * EVERY + offset, shard)
if shard == 0:
    trainer.model.load_state_dict(common_model)
    trainer.report()
manager.shutdown()
