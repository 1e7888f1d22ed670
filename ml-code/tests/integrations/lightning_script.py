"""A script with Lightning, before and after its port."""

from pathlib import Path

import lightning as L
import torch
from lightning.pytorch.callbacks import (
    EarlyStopping,
    GradientAccumulationScheduler,
    ModelCheckpoint,
)
from lightning.pytorch.strategies import ModelParallelStrategy
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
from torch.optim.lr_scheduler import ReduceLROnPlateau, StepLR
from torch.utils.data import DataLoader
from toy_training import Classifier, Points, note, save_whole

from raftgrid.lightning import Rounds

QUIET = {"enable_progress_bar": False, "enable_model_summary": False, "accelerator": "cpu"}


class Module(L.LightningModule):
    def __init__(self, dtype, sgd, plateau):
        super().__init__()
        self.classifier = Classifier(dtype, dropout=0.0 if sgd else 0.2)
        self.save_hyperparameters({"folder": Path("data")}, logger=False)
        self.sgd = sgd
        self.plateau = plateau

    def on_train_epoch_start(self):
        self.scale = 1 if self.sgd else 1 + self.current_epoch

    def training_step(self, batch):
        return self.scale * self.classifier(**batch)["loss"]

    def validation_step(self, batch):
        loss = self.classifier(**batch)["loss"]
        self.log("held_out", loss + self.current_epoch, batch_size=32)
        if not self.trainer.sanity_checking:
            note("evaluations.txt", self.global_step, loss.item())

    def configure_optimizers(self):
        if self.sgd:
            return torch.optim.SGD(self.parameters(), 0.05)
        adam = torch.optim.Adam(self.parameters(), 0.05)
        scheduler = ReduceLROnPlateau(adam, patience=0) if self.plateau else StepLR(adam, 1, 0.7)
        return {"optimizer": adam, "lr_scheduler": {"scheduler": scheduler, "monitor": "held_out"}}


class ShardedModule(Module):
    def configure_model(self):
        layers = self.classifier.layers
        if self.device_mesh["tensor_parallel"].size() > 1:
            plan = {"0": ColwiseParallel(), "3": RowwiseParallel()}
            parallelize_module(layers, self.device_mesh["tensor_parallel"], plan)
        else:
            for part in layers[0], self.classifier:
                fully_shard(part, mesh=self.device_mesh["data_parallel"])


def script(ported, dtype=torch.float32, rows=40, every=3, sgd=False, epochs=3, **traps):
    """traps: `noise`, `plateau`, `patience`, `resumes`, `frozen`, `loader`, `dirpath`,
    `accumulation`, `mesh` for a `ModelParallelStrategy`, and arguments of the `Trainer`."""
    delay = traps.pop("delay", 0)
    L.seed_everything(1)
    if mesh := traps.pop("mesh", None):
        traps["strategy"] = ModelParallelStrategy(*mesh)
    model = (ShardedModule if mesh else Module)(dtype, sgd, traps.pop("plateau", False))
    model.classifier.layers[0].weight.requires_grad_(not traps.pop("frozen", False))
    data = Points(rows, noise=traps.pop("noise", 0.0))
    best = ModelCheckpoint(traps.pop("dirpath", None), monitor="held_out")
    callbacks = [best, EarlyStopping("held_out", patience=traps.pop("patience", 99))]
    if schedule := traps.pop("accumulation", None):
        callbacks.append(GradientAccumulationScheduler(schedule))
    workers = traps.pop("loader", {})
    options = {"batch_size": 4, "shuffle": True, **workers}
    loader = DataLoader(data, **options)
    checkpoint = None
    if ported:
        run = Rounds(model, every=every, delay=delay)
        loader = run.loader(DataLoader(run.shard_of(data), **options))
        callbacks.append(run)
        checkpoint = run.checkpoint if traps.pop("resumes", True) else None
    trainer = L.Trainer(max_epochs=epochs, callbacks=callbacks, **QUIET, **traps)
    held_out = DataLoader(Points(32, seed=1), batch_size=32, **workers)
    trainer.fit(model, loader, held_out, ckpt_path=checkpoint)
    note("best.txt", Path(best.best_model_path).name, Path(best.best_model_path).exists())
    save_whole(model.classifier, "final.pt")
