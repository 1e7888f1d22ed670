"""Callbacks that make the `Trainer` of Lightning a train job::

    trainer = lightning.Trainer(callbacks=[raftgrid.lightning.DiLoCoCallback(every=500)])
    trainer.fit(module, loader)

The Trainer counts steps and epochs as with one process for each shard. It validates between rounds,
with the job's model. The job ends with `fit`. Then the module has the final model.

docs/reference/python.md lists the settings for which `fit` raises RaftgridError.
"""
# Lightning's loops have no public form.
# ruff: noqa: SLF001

from __future__ import annotations

import contextlib
import csv
import functools
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Iterator, List, Optional, Set

from lightning.pytorch import Callback
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from lightning.pytorch.utilities import CombinedLoader
from torch.utils.data import DataLoader

from .errors import RaftgridError
from .job import Job, init
from .pytorch import DataParallel, LocalSteps, Run
from .pytorch._driver import Attributes, Driver, by_name, length_of_shard
from .pytorch._local_steps import EVERY_DEFAULT
from .pytorch._proxy import Proxy

__all__ = ["DataParallelCallback", "DiLoCoCallback"]

_AVERAGING_CALLBACKS = {"StochasticWeightAveraging", "WeightAveraging"}
"""Names, because older versions of Lightning lack the second class."""


@dataclass
class _LoopState:
    """What Lightning's counters don't say. It is a part of each round."""

    is_in_epoch: bool = False
    should_validate: bool = False
    should_end_epoch: bool = False
    has_validated: bool = False
    """Since the last batch."""
    is_done: bool = False


@dataclass
class _Fetcher:
    """Stands for Lightning's data fetcher, with one batch."""

    batch: Any
    done: bool

    def __next__(self) -> Any:
        return self.batch, 0, 0


class _Loop:
    """Replaces Lightning's loops over epochs and batches. Lightning still does each part of
    them."""

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer
        self._epochs = trainer.fit_loop
        self._batches = trainer.fit_loop.epoch_loop
        self._state = _LoopState()
        self._monitors = _monitors(trainer)

    def kept(self, is_private: bool) -> List[Any]:
        """Returns the objects whose attributes are a part of each round."""
        trainer = self._trainer
        batches = self._batches
        kept = [
            self._state,
            *(config.scheduler for config in trainer.lr_scheduler_configs),
            *filter(None, [getattr(trainer.precision_plugin, "scaler", None)]),
            self._epochs.epoch_progress,
            batches.batch_progress,
            batches.automatic_optimization.optim_progress,
            Attributes(batches, lambda name, _: name == "_batches_that_stepped"),
            Attributes(trainer, lambda name, _: name in ("should_stop", "accumulate_grad_batches")),
        ]
        if is_private:  # losses and metrics must stay secret
            return kept
        return [
            *kept,
            Attributes(trainer._logger_connector, lambda name, _: name == "_callback_metrics"),
            # A module collects the outputs of its steps in lists.
            Attributes(
                trainer.lightning_module, lambda name, value: type(value) is list and name[0] != "_"
            ),
            by_name([each for each in trainer.callbacks if _decides(each)]),
        ]

    def train(self, run: Run, driver: Driver) -> None:
        state = self._state
        step = None
        with run:
            while True:
                for batch, is_last in driver.batches(continues_epoch=state.is_in_epoch):
                    if run.step is not step:
                        step = run.step
                        _read_csv_headers(self._trainer)
                    self._train_batch(batch, is_last)
                    if state.should_end_epoch:
                        run.end_epoch()
                    elif state.should_validate:
                        driver.pause()
                self._between_rounds()
                if state.is_done or run.has_ended:
                    break
                if not state.is_in_epoch:
                    self.begin_epoch()
        if not state.is_done and driver.warn_if_job_has_ended(self._trainer.global_step):
            state.should_validate = self._trainer.enable_validation and not state.has_validated
            state.should_end_epoch = state.is_in_epoch
            self._between_rounds()

    def begin_epoch(self) -> None:
        self._epochs.on_advance_start()
        self._batches.reset()

    def _train_batch(self, batch: Any, is_last: bool) -> None:
        loop = self._batches
        state = self._state
        fetcher = _Fetcher(
            batch, is_last or loop.batch_progress.current.ready + 1 >= self._epochs.max_batches
        )
        state.is_in_epoch = True
        state.has_validated = False
        with contextlib.suppress(StopIteration):  # the module skips the rest of the epoch
            loop.advance(fetcher)
            state.should_validate |= loop._should_check_val_fx(fetcher)
            loop._skip_next_val = True
            loop.on_advance_end(fetcher)
        state.should_end_epoch = loop.done
        for meta in (each.meta for each in loop._results.values() if "epoch" not in each.meta.fx):
            if self._monitors & {meta.name, meta.forked_name(True), meta.forked_name(False)}:
                raise RaftgridError(
                    f"each process has its own `{meta.name}`: monitor a metric of the validation"
                )

    def _between_rounds(self) -> None:
        state = self._state
        _read_csv_headers(self._trainer)
        if state.should_validate:
            self._validate()
            state.should_validate = False
            state.has_validated = True
        if state.is_in_epoch and (state.should_end_epoch or self._batches.done):
            self._epochs.on_advance_end()
            state.is_in_epoch = False
            state.should_end_epoch = False
            state.is_done = self._epochs.done

    def _validate(self) -> None:
        trainer = self._trainer
        connector = self._trainer._logger_connector
        first_loop_iter = connector._first_loop_iter
        trainer.validating = True
        self._batches._batches_that_stepped -= 1  # loggers get the step of the last batch
        self._batches.val_loop.run()
        self._batches._batches_that_stepped += 1
        connector._first_loop_iter = first_loop_iter
        trainer.training = True


def _read_csv_headers(trainer: Any) -> None:
    """The block may have restored a logger's file among the job's outputs, with other columns."""
    for writer in (each.experiment for each in trainer.loggers if isinstance(each, CSVLogger)):
        with contextlib.suppress(OSError), Path(writer.metrics_file_path).open(newline="") as file:
            writer.metrics_keys = next(csv.reader(file), [])


def _decides(callback: Any) -> bool:
    """Lightning's other callbacks belong to their process, such as timers and progress bars."""
    is_builtin = type(callback).__module__.startswith("lightning.")
    return not is_builtin or isinstance(callback, (EarlyStopping, ModelCheckpoint))


def _monitors(trainer: Any) -> Set[str]:
    """Returns the names of the metrics on which decisions depend."""
    callbacks = [
        each for each in trainer.callbacks if isinstance(each, (EarlyStopping, ModelCheckpoint))
    ]
    plateaus = [config for config in trainer.lr_scheduler_configs if config.reduce_on_plateau]
    return {each.monitor for each in (*callbacks, *plateaus)} - {None, "step", "epoch"}


def _folders_of_best_models(trainer: Any) -> Iterator[str]:
    """Also makes the paths of checkpoints relative, because each process has its own folder."""
    for each in trainer.checkpoint_callbacks:
        if not isinstance(each, ModelCheckpoint):
            continue
        folder = Path(each.dirpath).resolve()
        is_own = "://" not in str(each.dirpath) and Path.cwd() in folder.parents
        if is_own:
            each.dirpath = os.path.relpath(folder)
        if each.monitor in (None, "step", "epoch"):
            continue
        if each._every_n_train_steps or each._train_time_interval:
            raise RaftgridError(
                "ModelCheckpoint would save the model of one shard: use val_check_interval instead"
            )
        if not is_own:
            raise RaftgridError(
                "a new trainer needs the best checkpoint: "
                "set dirpath to a folder in the current one"
            )
        yield each.dirpath


class _Callback(Callback):
    """Replaces methods of the Trainer's loop, so that it trains in a `Run`."""

    def __init__(self, job: Optional[Job], options: Any) -> None:
        self.job = job or init()
        self.run: Optional[Run] = None
        """The run, from the first batch on."""
        self._options = options

    def setup(self, trainer: Any, pl_module: Any, stage: str) -> None:
        if stage != "fit":
            return
        if self.run is not None:
            raise RaftgridError("a job has one training loop: call trainer.fit once")
        if trainer.world_size > 1:
            raise RaftgridError("this callback needs one process with one device: set devices=1")
        if not pl_module.automatic_optimization:
            raise RaftgridError(
                "raftgrid's callback needs automatic optimization with one optimizer"
            )
        if trainer.fast_dev_run or trainer.overfit_batches:
            raise RaftgridError(
                "the job trains on all data: unset fast_dev_run and overfit_batches"
            )
        if trainer.reload_dataloaders_every_n_epochs:
            raise RaftgridError(
                "a new process would lack the epoch's data: unset reload_dataloaders_every_n_epochs"
            )
        for kind in map(type, trainer.callbacks):
            if any(base.__name__ in _AVERAGING_CALLBACKS for base in kind.__mro__):
                raise RaftgridError(
                    f"{kind.__name__} would give each process a different final model: remove it"
                )
        loop = trainer.fit_loop
        source = trainer.fit_loop._data_source
        source.dataloader = functools.partial(self._loader_of_shard, source.dataloader)
        loop.run = functools.partial(self._fit, trainer)

    def _loader_of_shard(self, make: Any) -> Any:
        """Lightning computes the length of an epoch from it, and fetches ahead before the run."""
        loader = make()
        self._loader = loader
        parts = (
            loader.values()
            if isinstance(loader, dict)
            else loader
            if isinstance(loader, (list, tuple))
            else ()
        )
        if isinstance(loader, CombinedLoader) or any(
            isinstance(each, DataLoader) for each in parts
        ):
            raise RaftgridError(
                "raftgrid's callback needs one training loader: combine the datasets instead"
            )
        length = length_of_shard(self.job, loader)
        return Proxy(loader, lambda: iter(loader if self.run else ()), lambda: length)

    def _fit(self, trainer: Any) -> None:
        if trainer.ckpt_path:
            raise RaftgridError("the job resumes by itself: call trainer.fit without ckpt_path")
        if any(
            config.reduce_on_plateau and config.interval == "step"
            for config in trainer.lr_scheduler_configs
        ):
            raise RaftgridError(
                'ReduceLROnPlateau must follow a round: give it "interval": "epoch"'
            )
        if self.job.is_private and _monitors(trainer):
            raise RaftgridError(
                "the metrics of a private job stay in each process: unset `monitor`"
            )
        fit_loop = trainer.fit_loop
        loop = _Loop(trainer)
        folders = list(_folders_of_best_models(trainer))
        fit_loop.setup_data()
        if fit_loop.skip:
            raise RaftgridError(
                "the Trainer has nothing to train: "
                "check max_epochs, max_steps and limit_train_batches"
            )
        fit_loop.reset()
        fit_loop.on_run_start()
        loop.begin_epoch()
        keep = [*self._options.get("keep", ()), *loop.kept(self.job.is_private)]
        options = {**self._options, "job": self.job, "keep": keep}
        self.run = self._make_run(trainer.lightning_module, trainer.optimizers[0], options)
        loop.train(self.run, Driver(self.run, self._loader, folders))
        fit_loop.on_run_end()

    def on_train_batch_end(
        self, trainer: Any, pl_module: Any, outputs: Any, batch: Any, batch_idx: int
    ) -> None:
        if self.run is not None and outputs and "loss" in outputs:
            self.run.log(loss=outputs["loss"] * trainer.accumulate_grad_batches)

    def _make_run(self, module: Any, optimizer: Any, options: Any) -> Run:
        raise NotImplementedError


class DiLoCoCallback(_Callback):
    """Local steps with the module's optimizer and schedulers. It takes the options of
    `raftgrid.pytorch.LocalSteps`."""

    def __init__(
        self, every: int = EVERY_DEFAULT, *, job: Optional[Job] = None, **options: Any
    ) -> None:
        super().__init__(job, options)
        self._every = every

    def _make_run(self, module: Any, optimizer: Any, options: Any) -> Run:
        return LocalSteps(module, optimizer, self._every, **options)


class DataParallelCallback(_Callback):
    """One gradient of each shard in a round. It takes the options of `raftgrid.DataParallel`."""

    def __init__(self, *, job: Optional[Job] = None, **options: Any) -> None:
        super().__init__(job, options)

    def _make_run(self, module: Any, optimizer: Any, options: Any) -> Run:
        return DataParallel(module, optimizer, **options)
