"""Callbacks that make the `Trainer` of Hugging Face's Transformers a train job::

    trainer.add_callback(raftgrid.huggingface.DiLoCoCallback(trainer, every=500))
    trainer.train()

The Trainer counts steps and epochs as with one process for each shard. It evaluates between rounds,
with the job's model. The job ends with `train`, and its models replace the Trainer's checkpoints.
Then the module has the final model, or the best one with `load_best_model_at_end`.

docs/reference/python.md lists the settings for which the callbacks raise RaftgridError.
"""

from __future__ import annotations

import contextlib
import math
from dataclasses import dataclass
from typing import Any, Dict, List, Optional

import torch
from transformers import TrainerCallback
from transformers.trainer_callback import ExportableState
from transformers.trainer_utils import IntervalStrategy, SaveStrategy

from ._tensors import frozen, torch_module
from .errors import RaftgridError
from .job import Job, init
from .pytorch import DataParallel, LocalSteps, Run
from .pytorch._driver import Attributes, Driver, by_name, length_of_shard
from .pytorch._local_steps import EVERY_DEFAULT
from .pytorch._proxy import Proxy

__all__ = ["DataParallelCallback", "DiLoCoCallback"]


@dataclass
class _LoopState:
    """What the Trainer has in local variables and in `control`. It is a part of each round."""

    epoch: int = 0
    batches: int = 0
    """Of each shard in this epoch."""
    should_evaluate: bool = False
    should_save: bool = False
    should_end_epoch: bool = False
    should_stop: bool = False
    evaluated_step: int = 0
    best_weights: Optional[Dict[str, Any]] = None


class _UpdateDone(BaseException):
    """Leaves the Trainer's loop over an epoch after one update."""


class _Loop:
    """Replaces the Trainer's loop over the epochs. The Trainer still makes each update and
    evaluation.

    arguments: those of the first call of `Trainer._run_epoch`.
    """

    def __init__(self, trainer: Any, arguments: Dict[str, Any], trained_later: Any) -> None:
        self._trainer = trainer
        self._arguments = arguments
        self._state = _LoopState(should_stop=trainer.control.should_training_stop)
        self._frozen = set(frozen.select(trainer.model, trained_later))
        self._own_log_save_evaluate = trainer._maybe_log_save_evaluate

    def kept(self, is_private: bool) -> List[Any]:
        """Returns the objects whose attributes are a part of each round."""
        trainer = self._trainer
        kept = [self._state, trainer.lr_scheduler, *filter(None, [trainer.accelerator.scaler])]
        if is_private:  # losses and metrics must stay secret
            return [
                *kept,
                Attributes(trainer.state, lambda name, _: name in ("global_step", "epoch")),
            ]
        callbacks = trainer.callback_handler.callbacks
        exportable = [each for each in callbacks if isinstance(each, ExportableState)]
        # In the dict, the block finds only the script's own classes.
        return [
            *kept,
            trainer.state,
            Attributes(trainer, _is_number),
            *exportable,
            by_name(callbacks),
        ]

    def train(self, run: Run, run_epoch: Any) -> None:
        """run_epoch: the Trainer's own method."""
        trainer = self._trainer
        state = self._state
        driver = Driver(run, self._arguments["train_dataloader"])
        with run:
            while True:
                batches = []
                for batch, is_last in driver.batches(continues_epoch=state.batches > 0):
                    batches.append(batch)
                    if is_last or len(batches) == trainer.args.gradient_accumulation_steps:
                        self._update(run_epoch, batches)
                        batches = []
                        state.should_end_epoch |= is_last
                        if state.should_end_epoch or state.should_stop:
                            run.end_epoch()
                        elif state.should_evaluate or state.should_save:
                            driver.pause()
                self._between_rounds()
                if state.should_stop or run.has_ended:
                    break
                if not state.batches:
                    self._call("on_epoch_begin")
        if not state.should_stop and driver.warn_if_job_has_ended(trainer.state.global_step):
            self._end_early()
        if state.best_weights is not None:
            for name, tensor in self._weights().items():
                tensor.detach().copy_(state.best_weights[name])
        trainer.control.should_training_stop = True

    def _update(self, run_epoch: Any, batches: List[Any]) -> None:
        trainer = self._trainer
        state = self._state
        trainer.control.should_training_stop = state.should_stop
        trainer.control.should_epoch_stop = False
        epoch = state.epoch + state.batches / self._arguments["steps_in_epoch"]
        changed = {"train_dataloader": batches, "epoch": epoch, "num_update_steps_per_epoch": 2}
        trainer._maybe_log_save_evaluate = self._after_update
        try:
            with contextlib.suppress(_UpdateDone):
                run_epoch(**{**self._arguments, **changed})
        finally:
            trainer._maybe_log_save_evaluate = self._own_log_save_evaluate
        state.batches += len(batches)
        trainer.state.epoch = state.epoch + state.batches / self._arguments["steps_in_epoch"]

    def _after_update(self, *args: Any, **kwargs: Any) -> None:
        """Only logs, because the module has the model of one shard."""
        self._take_requests()
        self._own_log_save_evaluate(*args, **kwargs)
        self._take_requests()
        raise _UpdateDone

    def _take_requests(self) -> None:
        state = self._state
        control = self._trainer.control
        state.should_evaluate |= control.should_evaluate
        state.should_save |= control.should_save
        state.should_end_epoch |= control.should_epoch_stop
        state.should_stop |= control.should_training_stop
        control.should_evaluate = False
        control.should_save = False

    def _call(self, event: str) -> None:
        trainer = self._trainer
        trainer.control = getattr(trainer.callback_handler, event)(
            trainer.args, trainer.state, trainer.control
        )
        self._take_requests()

    def _between_rounds(self) -> None:
        trainer = self._trainer
        state = self._state
        # `control` may be that of another shard.
        trainer.control.should_training_stop = state.should_stop
        trainer.control.should_epoch_stop = False
        trainer.control.should_log = False
        self._log_save_evaluate()
        if state.batches and (state.should_end_epoch or state.should_stop):
            self._call("on_epoch_end")
            self._log_save_evaluate()
            state.epoch = state.epoch + 1
            state.batches = 0
            state.should_end_epoch = False
            state.should_stop |= state.epoch >= trainer.state.num_train_epochs

    def _log_save_evaluate(self) -> None:
        trainer = self._trainer
        state = self._state
        before = self._trainer.state.best_metric
        trainer.control.should_evaluate = state.should_evaluate
        trainer.control.should_save = state.should_save
        if state.should_evaluate:
            state.evaluated_step = trainer.state.global_step
        state.should_evaluate = False
        state.should_save = False
        names = "model", "trial", "ignore_keys_for_eval", "start_time"
        passed = {name: self._arguments[name] for name in names}
        self._own_log_save_evaluate(trainer._tr_loss, None, epoch=state.epoch, **passed)
        self._take_requests()
        # After a first metric that is NaN, the best one is infinite.
        if trainer.state.best_metric != before and math.isfinite(trainer.state.best_metric):
            trainer.state.best_global_step = trainer.state.global_step
            if trainer.args.load_best_model_at_end:
                state.best_weights = {
                    name: it.detach().to("cpu", copy=True) for name, it in self._weights().items()
                }

    def _end_early(self) -> None:
        """Ends as the Trainer does at `max_steps`, so that the final model can be the best one."""
        args = self._trainer.args
        step = self._trainer.state.global_step
        state = self._state
        is_due = step > state.evaluated_step and step >= args.eval_delay
        state.should_evaluate = args.eval_strategy == IntervalStrategy.STEPS and is_due
        state.should_stop = True
        self._between_rounds()

    def _weights(self) -> Dict[str, Any]:
        model = self._trainer.model
        return {
            **torch_module.parameters(model, self._frozen),
            **torch_module.buffers(model, self._frozen),
        }


def _is_number(_: str, value: Any) -> bool:
    return type(value) in (int, float) or (torch.is_tensor(value) and not value.ndim)


class _Callback(TrainerCallback):
    """Replaces methods of the Trainer, so that it trains in a `Run`."""

    def __init__(self, trainer: Any, job: Optional[Job], options: Any) -> None:
        args = trainer.args
        if args.world_size > 1 or trainer.is_deepspeed_enabled or trainer.is_fsdp_enabled:
            raise RaftgridError(
                "this callback needs one process: remove `processes`, torchrun, DeepSpeed and FSDP"
            )
        if args.auto_find_batch_size:
            raise RaftgridError("auto_find_batch_size differs between processes: unset it")
        self.job = job or init()
        if self.job.is_private and args.metric_for_best_model is not None:
            raise RaftgridError(
                "the metrics of a private job stay in each process: unset metric_for_best_model"
            )
        self.run: Optional[Run] = None
        """The run, from the first batch on."""
        self._trainer = trainer
        self._options = options
        self._own_loader = trainer.get_train_dataloader
        trainer.get_train_dataloader = self._loader
        self._own_run_epoch = trainer._run_epoch
        trainer._run_epoch = self._run_epochs
        self._own_training_step = trainer.training_step
        trainer.training_step = self._training_step
        args.save_strategy = SaveStrategy.NO

    def _loader(self) -> Any:
        """The Trainer computes the length of its scheduler from that of this loader."""
        loader = self._own_loader()
        length = length_of_shard(self.job, loader)
        return Proxy(loader, lambda: iter(loader), lambda: length)

    def _run_epochs(self, **arguments: Any) -> None:
        trainer = self._trainer
        options = {**self._options, "job": self.job}
        if arguments["resume_from_checkpoint"] is not None or self.run is not None:
            raise RaftgridError(
                "the job resumes by itself: "
                "call trainer.train() once, without resume_from_checkpoint"
            )
        optimizer = trainer.optimizer.optimizer  # without the wrapper of Accelerate
        if hasattr(optimizer, "eval") and trainer.args.eval_strategy != IntervalStrategy.NO:
            raise RaftgridError(
                'a schedule-free optimizer evaluates the model of one shard: set eval_strategy="no"'
            )
        loop = _Loop(trainer, arguments, options.get("trained_later", ()))
        options["keep"] = [*options.get("keep", ()), *loop.kept(self.job.is_private)]
        self.run = self._make_run(trainer.model, optimizer, options)
        loop.train(self.run, self._own_run_epoch)

    def _training_step(self, *args: Any, **kwargs: Any) -> Any:
        assert self.run is not None
        loss = self._own_training_step(*args, **kwargs)
        self.run.log(loss=loss * self._trainer.current_gradient_accumulation_steps)
        return loss

    def _make_run(self, model: Any, optimizer: Any, options: Any) -> Run:
        raise NotImplementedError


class DiLoCoCallback(_Callback):
    """Local steps with the Trainer's optimizer and scheduler. It takes the options of
    `raftgrid.pytorch.LocalSteps`."""

    def __init__(
        self, trainer: Any, every: int = EVERY_DEFAULT, *, job: Optional[Job] = None, **options: Any
    ) -> None:
        super().__init__(trainer, job, options)
        self._every = every

    def _make_run(self, model: Any, optimizer: Any, options: Any) -> Run:
        return LocalSteps(model, optimizer, self._every, **options)


class DataParallelCallback(_Callback):
    """One gradient of each shard in a round. It takes the options of `raftgrid.DataParallel`."""

    def __init__(self, trainer: Any, *, job: Optional[Job] = None, **options: Any) -> None:
        super().__init__(trainer, job, options)

    def _make_run(self, model: Any, optimizer: Any, options: Any) -> Run:
        return DataParallel(model, optimizer, **options)
