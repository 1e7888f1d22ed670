"""Lightning with epochs, validations, early stopping and the best checkpoint."""

import csv
import dataclasses
import os
import tempfile
from pathlib import Path

import pytest

torch = pytest.importorskip("torch")
lightning = pytest.importorskip("lightning")

from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint  # noqa: E402
from lightning.pytorch.loggers import CSVLogger  # noqa: E402
from pytorch_loops import Network, Points, shift_of  # noqa: E402
from torch.optim import lr_scheduler  # noqa: E402
from torch.utils.data import DataLoader, IterableDataset  # noqa: E402

import raftgrid  # noqa: E402
from raftgrid.lightning import DataParallelCallback, DiLoCoCallback  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore")
SHIFTS = [1, 0, 3, 2, 5, 1, 1, 4, 2, 2, 999, 999]
"""Steps of each process. One gets none, and the last one comes after the job's end."""
SCORES = [5.0, 4.0, 6.0, 3.0, 7.0, 8.0, *[9.0] * 20]
"""Of the validations, in their order."""
CASES = {
    "epochs": dict(max_epochs=3, scheduler="epoch"),
    "steps": dict(max_steps=11, val_check_interval=4, scheduler="step"),
    "early stop by epochs": dict(max_epochs=20, patience=3, scheduler="plateau"),
    "early stop by steps": dict(
        max_epochs=20, val_check_interval=4, patience=3, scheduler="plateau"
    ),
    "limited": dict(
        max_epochs=4, limit_train_batches=5, check_val_every_n_epoch=2, scheduler="step"
    ),
    "stream": dict(max_epochs=3, is_stream=True, scheduler="epoch"),
}


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tempfile.mkdtemp(dir=tmp_path))
    torch.set_num_threads(1)


class Stream(IterableDataset):
    def __iter__(self):
        return map(Points().__getitem__, range(50))


class Module(lightning.LightningModule):
    """Its score doesn't depend on rounding."""

    def __init__(self, dropout, scheduler):
        super().__init__()
        self.network = Network(dropout)
        self.scheduler = scheduler
        self.losses = []
        self.means = []
        self.validated = []
        self.validation_losses = []

    def training_step(self, batch, batch_idx):
        loss = self.network(**batch)["loss"] * (
            1 + 0.01 * (batch_idx + self.global_step + self.current_epoch)
        )
        self.log("loss", loss, on_epoch=True)
        self.losses.append(loss.detach())
        return loss

    def on_train_epoch_end(self):
        self.means.append(torch.stack(self.losses).mean().item())
        self.losses.clear()

    def validation_step(self, batch):
        self.log("score", SCORES[len(self.validated)], batch_size=1)
        self.validated.append(self.global_step)
        self.validation_losses.append(self.network(**batch)["loss"].item())

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.parameters(), lr=0.02)
        if self.scheduler == "plateau":
            config = {
                "scheduler": lr_scheduler.ReduceLROnPlateau(optimizer, patience=0),
                "monitor": "score",
            }
        else:
            length = self.trainer.estimated_stepping_batches if self.scheduler == "step" else 4
            config = {
                "scheduler": lr_scheduler.PolynomialLR(optimizer, length),
                "interval": self.scheduler,
            }
        return {"optimizer": optimizer, "lr_scheduler": config}


def numbers(weights):
    return {name: tensor.flatten().tolist() for name, tensor in weights.items()}


def train(
    callback,
    dropout=0.0,
    scheduler="epoch",
    patience=99,
    is_stream=False,
    monitor="score",
    **settings,
):
    """Returns what a script can see after `fit`. It has its own folder, as a trainer has."""
    os.chdir(tempfile.mkdtemp(dir=Path.cwd().parent))
    module = Module(dropout, scheduler)
    best = ModelCheckpoint(monitor="score")
    callbacks = [best, EarlyStopping(monitor, patience=patience), *filter(None, [callback])]
    usual = dict(
        accelerator="cpu",
        accumulate_grad_batches=2,
        num_sanity_val_steps=0,
        enable_model_summary=False,
    )
    trainer = lightning.Trainer(callbacks=callbacks, **usual, **settings)
    loader = (
        DataLoader(Stream(), 4) if is_stream else DataLoader(Points(), 4, shuffle=bool(dropout))
    )
    trainer.fit(module, loader, DataLoader(Points(), 50))
    return {
        "weights": numbers(module.state_dict()),
        "best": numbers(torch.load(best.best_model_path)["state_dict"])
        if best.best_model_path
        else None,
        "losses": {"training": module.means, "validation": module.validation_losses},
        "validated": module.validated,
        "end": (trainer.global_step, trainer.current_epoch, os.path.basename(best.best_model_path)),
        "rate": trainer.optimizers[0].param_groups[0]["lr"],
    }


def diloco(job):
    return DiLoCoCallback(2, job=job)


def in_shifts(shifts, rounds=99, **settings):
    """Returns what the processes see that run until the job's end, and the job's model."""
    whole = raftgrid.init(rounds=rounds, num_shards=2)
    found = []
    for steps in shifts:
        job = shift_of(whole, steps)
        seen = train(diloco(job), dropout=0.2, **settings)
        found += [{**seen, "model": job.model_sha256}] if steps == 999 else []
    assert whole._backend.has_ended() and found[0] == found[-1]
    return found[0]


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("mode", ["diloco", "gradients"])
def test_one_shard_does_what_lightning_alone_does(case, mode):
    job = raftgrid.init()
    callback = (
        DiLoCoCallback(2, job=job, outer=raftgrid.FedAvg())
        if mode == "diloco"
        else DataParallelCallback(job=job)
    )
    found = train(callback, **CASES[case])
    expected = train(None, **CASES[case])
    for part in ("weights", "best", "losses"):
        assert found.pop(part) == {
            name: pytest.approx(it, abs=1e-4) for name, it in expected.pop(part).items()
        }
    assert found == expected


@pytest.mark.parametrize("case", CASES)
def test_all_processes_decide_the_same(case):
    assert in_shifts([999], **CASES[case]) == in_shifts(SHIFTS, **CASES[case])


def test_the_shards_share_an_epoch_and_the_best_checkpoint_has_the_model_of_its_round():
    found = in_shifts([999], **CASES["early stop by epochs"])
    assert (found["validated"], found["end"]) == (
        [4, 8, 12, 16, 20, 24, 28],
        (28, 7, "epoch=3-step=16.ckpt"),
    )
    assert found["best"] == in_shifts([999], rounds=8, **CASES["early stop by epochs"])["weights"]


def test_a_new_process_continues_a_log_among_the_outputs():
    whole = raftgrid.init(num_shards=2)
    whole._backend.info = dataclasses.replace(whole._backend.info, outputs=["lightning_logs"])
    for steps in SHIFTS:
        train(
            diloco(shift_of(whole, steps)), max_epochs=3, log_every_n_steps=1, logger=CSVLogger(".")
        )
    rows = list(
        csv.DictReader(Path("lightning_logs/version_0/metrics.csv").read_text().splitlines())
    )
    assert [(row["step"], row["score"]) for row in rows if row["score"]] == [
        ("3", "5.0"),
        ("7", "4.0"),
        ("11", "6.0"),
    ]


def test_rounds_that_run_out_end_the_epoch_with_a_validation_and_a_warning(caplog):
    found = in_shifts([3, 999, 999], rounds=3, max_epochs=5)
    assert (found["validated"], found["end"]) == ([4, 6], (6, 2, "epoch=1-step=6.ckpt"))
    assert "after 6 steps, before the Trainer" in caplog.text


@pytest.mark.parametrize(
    "settings, message",
    [
        (dict(monitor="loss_epoch"), "monitor a metric of the validation"),
        (dict(default_root_dir=".."), "set dirpath"),
        (dict(reload_dataloaders_every_n_epochs=1), "unset reload_dataloaders"),
    ],
)
def test_what_would_differ_between_processes_is_refused_before_the_first_round(settings, message):
    job = raftgrid.init()
    with pytest.raises(raftgrid.RaftgridError, match=message):
        train(diloco(job), **settings)
    assert not job._backend.has_trained()
