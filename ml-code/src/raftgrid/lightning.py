"""Callbacks that make the `Trainer` of Lightning a train job::

    trainer = lightning.Trainer(callbacks=[raftgrid.lightning.DiLoCoCallback(every=500)])
    trainer.fit(module, loader)

The job is one epoch, and its rounds replace `max_steps` and `max_epochs`. The validation at the end
of this epoch sees the final model, and after `fit` the module has it.

`fit` raises RaftgridError for several devices, manual optimization, weight averaging, a scheduler
per epoch, `fast_dev_run` and `overfit_batches`, and if the Trainer resumes or stops early.
"""

from __future__ import annotations

import copy
import math
from typing import Any, Optional

from lightning.pytorch import Callback

from .errors import RaftgridError
from .job import Job, init
from .pytorch import DataParallel, LocalSteps, Run
from .pytorch._local_steps import EVERY_DEFAULT
from .pytorch._one_epoch import OneEpoch

__all__ = ["DataParallelCallback", "DiLoCoCallback"]

_AVERAGING_CALLBACKS = {"StochasticWeightAveraging", "WeightAveraging"}
"""Names, because older versions of Lightning lack the second class."""


class _Callback(Callback):
    """Gives the Trainer the batches of a `Run` in the place of its loader."""

    def __init__(self, every: int, job: Optional[Job], options: Any) -> None:
        self.job = job or init()
        self.run: Optional[Run] = None
        """The run, from the first batch on."""
        self._every, self._options = every, options

    def setup(self, trainer: Any, pl_module: Any, stage: str) -> None:
        if stage != "fit":
            return
        if trainer.world_size > 1:
            raise RaftgridError("this callback needs one process with one device: set devices=1")
        if not pl_module.automatic_optimization:
            raise RaftgridError("raftgrid's callback needs automatic optimization with one optimizer")
        if trainer.fast_dev_run or trainer.overfit_batches:
            raise RaftgridError("the job trains all its rounds on all data: unset fast_dev_run and overfit_batches")
        for kind in map(type, trainer.callbacks):
            if any(base.__name__ in _AVERAGING_CALLBACKS for base in kind.__mro__):
                raise RaftgridError(f"{kind.__name__} would give each process a different final model: remove it")
        loop = trainer.fit_loop
        self._stream = self._batches(trainer, copy.copy(loop._data_source))
        loop._data_source.instance = OneEpoch(self._stream)
        trainer.limit_train_batches = 1.0
        # With these, `estimated_stepping_batches` is right in `configure_optimizers`.
        loop.max_epochs, loop.epoch_loop.max_steps = -1, self.job.num_rounds * self._every

    def on_fit_start(self, trainer: Any, pl_module: Any) -> None:
        if trainer.ckpt_path or self.run is not None:
            raise RaftgridError("the job resumes by itself: call trainer.fit once, without ckpt_path")
        if any(config.interval != "step" or config.reduce_on_plateau for config in trainer.lr_scheduler_configs):
            raise RaftgridError('the job is one long epoch: use a scheduler with "interval": "step" and no monitor')
        # This process may compute the steps of several shards.
        trainer.fit_loop.max_epochs, trainer.fit_loop.epoch_loop.max_steps = 1, -1

    def on_train_start(self, trainer: Any, pl_module: Any) -> None:
        trainer.fit_loop.max_batches = math.inf  # for progress bars

    def on_train_batch_end(self, trainer: Any, pl_module: Any, outputs: Any, batch: Any, batch_idx: int) -> None:
        if self.run is not None and outputs and "loss" in outputs:
            self.run.log(loss=outputs["loss"] * trainer.accumulate_grad_batches)

    def on_fit_end(self, trainer: Any, pl_module: Any) -> None:
        self._stream.close()
        if self.run is None or not self.run.has_ended:
            raise RaftgridError("the Trainer stopped before the job: remove max_time and callbacks that stop it early")

    def on_exception(self, trainer: Any, pl_module: Any, exception: BaseException) -> None:
        if self.run is not None:
            self._stream.close()

    def _batches(self, trainer: Any, source: Any) -> Any:
        scaler = getattr(trainer.precision_plugin, "scaler", None)
        options = {**self._options, "job": self.job}
        options["keep"] = [
            *options.get("keep", ()),
            *(config.scheduler for config in trainer.lr_scheduler_configs),
            *([] if scaler is None else [scaler]),
        ]
        loader, step = source.dataloader(), None
        with self._make_run(trainer.lightning_module, trainer.optimizers[0], options) as self.run:
            for batch in self.run.batches(loader):
                if self.run.step is not step:
                    step = self.run.step
                    _set_progress(trainer, self.run.global_step)
                yield batch
        _validate(trainer)

    def _make_run(self, module: Any, optimizer: Any, options: Any) -> Run:
        raise NotImplementedError


class DiLoCoCallback(_Callback):
    """Local steps with the module's optimizer and schedulers. It takes the options of
    `raftgrid.pytorch.LocalSteps`."""

    def __init__(self, every: int = EVERY_DEFAULT, *, job: Optional[Job] = None, **options: Any) -> None:
        super().__init__(every, job, options)

    def _make_run(self, module: Any, optimizer: Any, options: Any) -> Run:
        return LocalSteps(module, optimizer, self._every, **options)


class DataParallelCallback(_Callback):
    """One gradient of each shard in a round. It takes the options of `raftgrid.DataParallel`."""

    def __init__(self, *, job: Optional[Job] = None, **options: Any) -> None:
        super().__init__(1, job, options)

    def _make_run(self, module: Any, optimizer: Any, options: Any) -> Run:
        return DataParallel(module, optimizer, **options)


def _set_progress(trainer: Any, updates: int) -> None:
    """Makes `global_step` and `batch_idx` those of the shard, because `training_step` may use them."""
    loop = trainer.fit_loop.epoch_loop
    loop.automatic_optimization.optim_progress.optimizer.step.total.completed = updates
    loop.batch_progress.current.ready = updates * trainer.accumulate_grad_batches


def _validate(trainer: Any) -> None:
    """Lightning validates after the last batch of an epoch, but here it can't know which that is."""
    if trainer.enable_validation:
        trainer.validating = True
        trainer.fit_loop.epoch_loop.val_loop.run()
        trainer.training = True
