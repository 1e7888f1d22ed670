"""A training with Lightning."""

import warnings

import lightning
from exact import ROWS, Line, optimizer_of
from stumble import stumble
from torch.utils.data import DataLoader

from raftgrid.lightning import Rounds

# Warnings would put paths into the stored logs.
warnings.simplefilter("ignore")


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.line = Line()

    def training_step(self, batch):
        stumble(self.global_step == 7)
        return self.line(**batch)["loss"]

    def configure_optimizers(self):
        return optimizer_of(self)


model = Module()
run = Rounds(model, every=2)
loader = run.loader(DataLoader(run.shard_of(ROWS), 1))
quiet = {"logger": False, "enable_progress_bar": False, "enable_checkpointing": False}
trainer = lightning.Trainer(max_epochs=3, accelerator="cpu", callbacks=[run], **quiet)
trainer.fit(model, loader, ckpt_path=run.checkpoint)
