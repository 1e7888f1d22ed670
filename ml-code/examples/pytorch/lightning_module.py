"""A LightningModule as a train job. Alone, and on a cluster::

python lightning_module.py
gridctl train lightning_module.py --name lit --shards 2 --watch
"""

import lightning
import torch
from common import BATCH, RATE, TinyTransformer, load_text
from torch.utils.data import DataLoader

import raftgrid
from raftgrid.lightning import Rounds


class LanguageModel(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network = TinyTransformer()

    def training_step(self, text):
        loss = self.network(text)
        self.log("loss", loss)
        return loss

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


lightning.seed_everything(0)
train, test = load_text()
module = LanguageModel()
run = Rounds(module)
loader = run.loader(DataLoader(run.shard_of(train), batch_size=BATCH, shuffle=True))
trainer = lightning.Trainer(
    callbacks=[run],
    devices=1,
    max_epochs=1,
    logger=False,
    enable_checkpointing=False,
    enable_progress_bar=False,
)
trainer.fit(module, loader, ckpt_path=run.checkpoint)
(scores,) = trainer.validate(module, DataLoader(test, batch_size=len(test)), verbose=False)
raftgrid.init().result(scores)
