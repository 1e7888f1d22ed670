"""A plain loop with `raftgrid.Run`."""

from toy import EVERY, Trainer

import raftgrid

trainer = Trainer()
settings = trainer.settings
run = raftgrid.Run(
    trainer.model,
    trainer.optimizer,
    every=EVERY,
    outer=raftgrid.DiLoCo(1.0, settings.momentum) if settings.momentum else None,
    bits=settings.bits,
    delay=settings.delay,
)
for number in run.batches(range(settings.steps)):
    trainer.step(number, run.shard)
if run.is_main:
    trainer.report()
