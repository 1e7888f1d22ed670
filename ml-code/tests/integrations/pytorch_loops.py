"""One small training, written as a plain loop, for Hugging Face's Trainer, and for Lightning.

It has all that could differ between processes: dropout, random transforms, a batch norm, a
scheduler, accumulated gradients, evaluations in between, and a loss that reads the number of the
update.
"""

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset

import raftgrid
from raftgrid._trainer.local_backend import LocalBackend

ROWS = 50
BATCH = 4
ACCUMULATE = 2
EVERY = 3
RATE = 0.02


class Shift(LocalBackend):
    """The backend of a process that gets only some steps of a job without a cluster."""

    def __init__(self, backend, steps):
        self.__dict__ = vars(backend)
        self._steps = steps

    def next_step(self):
        self._steps -= 1
        return super().next_step() if self._steps >= 0 else None


def shift_of(whole, steps):
    """Returns the job of such a process. It gets the states of the shards as bytes, as from a
    cluster."""
    job = raftgrid.Job(Shift(whole._backend, steps))
    job._trainer.states = whole._trainer.states
    return job


class Points(Dataset):
    def __init__(self, noise=0.0):
        self.x = torch.randn(ROWS, 3, generator=torch.Generator().manual_seed(1))
        self.noise = noise

    def __len__(self):
        return ROWS

    def __getitem__(self, row):
        x = self.x[row] + self.noise * torch.randn(3) if self.noise else self.x[row]
        return {"x": x, "labels": self.x[row].sum(), "row": row}


class Network(nn.Module):
    def __init__(self, dropout=0.0):
        super().__init__()
        torch.manual_seed(0)
        layers = (
            nn.Linear(3, 8, bias=False),
            nn.BatchNorm1d(8),
            nn.Tanh(),
            nn.Dropout(dropout),
            nn.Linear(8, 1),
        )
        self.layers = nn.Sequential(*layers)

    def forward(self, x, labels, row=None):
        return {"loss": nn.functional.mse_loss(self.layers(x)[:, 0], labels)}


def adamw(model):
    return torch.optim.AdamW(model.parameters(), lr=RATE, weight_decay=0.0)


def cosine(optimizer, updates):
    return torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, updates)


def plain(job, mode, network, data, ramp, workers=0, **options):
    optimizer = adamw(network)
    scheduler = cosine(optimizer, job.num_rounds * (EVERY if mode == "diloco" else 1))
    # This scale overflows at first, and then grows until it overflows again.
    scaler = torch.amp.GradScaler("cpu", init_scale=2.0**127, growth_interval=2, enabled=bool(ramp))
    options.update(keep=[scheduler, scaler], job=job)
    if mode == "diloco":
        run = raftgrid.DiLoCo(network, optimizer, every=EVERY, **options)
    else:
        run = raftgrid.DataParallel(network, optimizer, **options)
    loader = DataLoader(data, BATCH, shuffle=True, num_workers=workers)
    with run:
        for number, batch in enumerate(run.batches(loader), 1):
            loss = network(**batch)["loss"] * (1 + ramp * run.global_step)
            scaler.scale(loss / ACCUMULATE).backward()
            run.log(loss=loss)
            if number % ACCUMULATE == 0:
                scaler.step(optimizer)
                scaler.update()
                optimizer.zero_grad()
                scheduler.step()
            if number % 5 == 0:
                network.eval()
                assert len([network(**each) for each in DataLoader(data, 25)]) == 2
                network.train()


def trainer(job, mode, network, data, ramp, callbacks=(), settings=None, **options):
    transformers = pytest.importorskip("transformers")
    pytest.importorskip("accelerate")
    from raftgrid.huggingface import DataParallelCallback, DiLoCoCallback

    class Ramped(transformers.Trainer):
        def compute_loss(self, model, inputs, return_outputs=False, **_):
            outputs = model(**inputs)
            loss = outputs["loss"] * (1 + ramp * self.state.global_step)
            return (loss, outputs) if return_outputs else loss

    usual = dict(
        per_device_train_batch_size=BATCH,
        gradient_accumulation_steps=ACCUMULATE,
        learning_rate=RATE,
        lr_scheduler_type="cosine",
        max_grad_norm=0.0,
        max_steps=job.num_rounds * (EVERY if mode == "diloco" else 1),
        eval_strategy="steps",
        eval_steps=2,
        prediction_loss_only=True,
        use_cpu=True,
        disable_tqdm=True,
        report_to="none",
    )
    arguments = transformers.TrainingArguments(**{**usual, **(settings or {})})
    made = Ramped(
        network, arguments, train_dataset=data, eval_dataset=data, callbacks=list(callbacks)
    )
    if mode == "diloco":
        made.add_callback(DiLoCoCallback(made, every=EVERY, job=job, **options))
    else:
        made.add_callback(DataParallelCallback(made, job=job, **options))
    made.train()


def lightning_module(job, mode, network, data, ramp, callbacks=(), settings=None, **options):
    lightning = pytest.importorskip("lightning")
    from raftgrid.lightning import DataParallelCallback, DiLoCoCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.network = network

        def train_dataloader(self):
            return DataLoader(data, BATCH, shuffle=True)

        def training_step(self, batch, batch_idx):
            assert batch_idx // ACCUMULATE == self.global_step or self.current_epoch
            return network(**batch)["loss"] * (1 + ramp * self.global_step)

        def validation_step(self, batch):
            self.log("weight", network.layers[0].weight[0, 0], batch_size=1)

        def configure_optimizers(self):
            optimizer = adamw(self)
            scheduler = cosine(optimizer, self.trainer.estimated_stepping_batches)
            return {
                "optimizer": optimizer,
                "lr_scheduler": {"scheduler": scheduler, "interval": "step"},
            }

    options["job"] = job
    callback = (
        DiLoCoCallback(EVERY, **options) if mode == "diloco" else DataParallelCallback(**options)
    )
    steps = job.num_rounds * (EVERY if mode == "diloco" else 1)
    usual = dict(
        accelerator="cpu", max_steps=steps, accumulate_grad_batches=ACCUMULATE, val_check_interval=5
    )
    made = lightning.Trainer(
        callbacks=[callback, *callbacks], logger=False, **{**usual, **(settings or {})}
    )
    made.fit(Module(), val_dataloaders=DataLoader(data, ROWS))
