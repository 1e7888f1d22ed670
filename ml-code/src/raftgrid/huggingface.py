"""Callbacks that make the `Trainer` of Hugging Face's Transformers a train job::

    trainer.add_callback(raftgrid.huggingface.DiLoCoCallback(trainer, every=500))
    trainer.train()

The job is one epoch. Its rounds replace `max_steps` and `num_train_epochs`, and its models replace
the Trainer's checkpoints. After `train`, the module has the final model.

The callbacks raise RaftgridError for a Trainer with several processes, `load_best_model_at_end` or
`auto_find_batch_size`. `train` raises it if the Trainer resumes from a checkpoint or stops early.
"""

from __future__ import annotations

import sys
from typing import Any, List, Optional

from transformers import TrainerCallback
from transformers.trainer_utils import SaveStrategy

from .errors import RaftgridError
from .job import Job, init
from .pytorch import DataParallel, LocalSteps, Run
from .pytorch._local_steps import EVERY_DEFAULT
from .pytorch._one_epoch import OneEpoch

__all__ = ["DataParallelCallback", "DiLoCoCallback"]


class _Callback(TrainerCallback):
    """Gives the Trainer the batches of a `Run` in the place of its loader."""

    def __init__(self, trainer: Any, every: int, job: Optional[Job], options: Any) -> None:
        args = trainer.args
        if args.world_size > 1 or trainer.is_deepspeed_enabled or trainer.is_fsdp_enabled:
            raise RaftgridError("this callback needs one process: remove `processes`, torchrun, DeepSpeed and FSDP")
        if args.load_best_model_at_end or args.auto_find_batch_size:
            raise RaftgridError("load_best_model_at_end and auto_find_batch_size differ between processes: unset them")
        self.job = job or init()
        self.run: Optional[Run] = None
        """The run, from the first batch on."""
        self._trainer, self._every, self._options = trainer, every, options
        self._was_added = False
        self._own_loader, trainer.get_train_dataloader = trainer.get_train_dataloader, self._loader
        self._own_training_step, trainer.training_step = trainer.training_step, self._training_step
        # The Trainer makes its scheduler for this number.
        args.max_steps = max(self.job.num_rounds * every, 1)
        args.save_strategy = SaveStrategy.NO

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if state.global_step or self.run is not None:
            raise RaftgridError("the job resumes by itself: call trainer.train() once, without resume_from_checkpoint")
        self._was_added = True
        # This process may compute the steps of several shards.
        state.max_steps = sys.maxsize

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # The Trainer divides by the length of `OneEpoch`, and would log epochs such as 3e-13.
        assert self.run is not None
        state.epoch = (self.run.global_step + 1) / self.run.total_steps

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._stream.close()
        if self.run is None or not self.run.has_ended:
            raise RaftgridError("the Trainer stopped before the job: remove callbacks that stop it early")

    def _loader(self) -> OneEpoch:
        """Accelerate doesn't wrap this loader, so nothing fetches ahead."""
        self._stream = self._batches(self._own_loader())
        return OneEpoch(self._stream)

    def _batches(self, loader: Any) -> Any:
        if not self._was_added:
            raise RaftgridError("the Trainer doesn't have raftgrid's callback: pass it to trainer.add_callback")
        trainer = self._trainer
        optimizer = trainer.optimizer.optimizer  # without the wrapper of Accelerate
        scaler = trainer.accelerator.scaler
        options = {**self._options, "job": self.job}
        keep = [*options.pop("keep", ()), *([] if scaler is None else [scaler])]
        with self._make_run(optimizer, keep, options) as self.run:
            yield from self.run.batches(loader)
        trainer.state.max_steps, trainer.state.epoch = trainer.args.max_steps, 1.0
        trainer.control.should_training_stop = True

    def _training_step(self, *args: Any, **kwargs: Any) -> Any:
        """Logs and evaluations follow the steps of this process. But a loss that reads `state` must
        see those of the shard."""
        run, state = self.run, self._trainer.state
        assert run is not None
        own = state.global_step, state.max_steps, state.epoch
        state.global_step, state.max_steps = run.global_step, run.total_steps
        state.epoch = run.global_step / run.total_steps
        try:
            loss = self._own_training_step(*args, **kwargs)
        finally:
            state.global_step, state.max_steps, state.epoch = own
        run.log(loss=loss * self._trainer.args.gradient_accumulation_steps)
        return loss

    def _make_run(self, optimizer: Any, keep: List[Any], options: Any) -> Run:
        raise NotImplementedError


class DiLoCoCallback(_Callback):
    """Local steps with the Trainer's optimizer and scheduler. It takes the options of
    `raftgrid.pytorch.LocalSteps`."""

    def __init__(self, trainer: Any, every: int = EVERY_DEFAULT, *, job: Optional[Job] = None, **options: Any) -> None:
        super().__init__(trainer, every, job, options)

    def _make_run(self, optimizer: Any, keep: List[Any], options: Any) -> Run:
        trainer = self._trainer
        return LocalSteps(trainer.model, optimizer, self._every, keep=[*keep, trainer.lr_scheduler], **options)


class DataParallelCallback(_Callback):
    """One gradient of each shard in a round. It takes the options of `raftgrid.DataParallel`."""

    def __init__(self, trainer: Any, *, job: Optional[Job] = None, **options: Any) -> None:
        super().__init__(trainer, 1, job, options)

    def _make_run(self, optimizer: Any, keep: List[Any], options: Any) -> Run:
        trainer = self._trainer
        keep = [*keep, trainer.lr_scheduler]
        return DataParallel(trainer.model, optimizer, keep=keep, **options)
