"""A LightningModule as a train job. Alone, and on a cluster::

python lightning_module.py
gridctl train lightning_module.py --name lit --shards 4 --trainers 2 --rounds 20 --watch
"""

import lightning
import torch
from common import BATCH, OUTER, RATE, TinyTransformer, load_text, options, report
from torch.utils.data import DataLoader

import raftgrid
from raftgrid.lightning import DataParallelCallback, DiLoCoCallback


class LanguageModel(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network = TinyTransformer()

    def training_step(self, text):
        return self.network(text)

    def validation_step(self, text):
        self.log("test_loss", self.network(text))

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.parameters(), lr=RATE)
        scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(
            optimizer, self.trainer.estimated_stepping_batches
        )
        return {
            "optimizer": optimizer,
            "lr_scheduler": {"scheduler": scheduler, "interval": "step"},
        }


args = options()
job = raftgrid.init(rounds=20, num_shards=4)  # the numbers count only without a cluster
torch.manual_seed(job.seed)  # every trainer makes the same first model

if args.mode == "diloco":
    callback = DiLoCoCallback(every=args.every, outer=OUTER, job=job)
else:
    callback = DataParallelCallback(job=job)

trainer = lightning.Trainer(
    callbacks=[callback],
    devices=1,
    max_steps=job.num_rounds * (args.every if args.mode == "diloco" else 1),
    logger=False,
    enable_checkpointing=False,
    enable_progress_bar=False,
)
train, test = load_text()
module = LanguageModel()
trainer.fit(module, DataLoader(train, batch_size=BATCH, shuffle=True))
report(
    job,
    trainer.validate(module, DataLoader(test, batch_size=len(test)), verbose=False)[0]["test_loss"],
)
