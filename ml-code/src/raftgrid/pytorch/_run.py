"""The block around a training loop. Its subclasses decide what a step sends."""

from __future__ import annotations

import copy
from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import Any, ClassVar, Dict, Generator, Iterator, List, Optional, Sequence, Tuple, TypeVar

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from .._tensors import torch_module
from ..combine import Combination
from ..errors import RaftgridError
from ..job import Job, Step, init
from ..schedule import Schedule
from . import _checks, _states
from ._batches import Batches
from ._flags import Flags
from ._loader_hook import LoaderHook

R = TypeVar("R", bound="Run")


class Run(ABC):
    """What `with raftgrid.DiLoCo(...)` and `with raftgrid.DataParallel(...)` return.

    An update is one call of `optimizer.step()`. A step of the job has `every` of them. After the
    block, the module has the final model.

    Args:
        keep: objects with `state_dict` and `load_state_dict` that the loop changes, such as a
            learning-rate scheduler and a GradScaler. Each shard has its own state of them.
        schedule, combine, trained_later, store_frozen: those of `Job.init_model`.
        job: the default is `raftgrid.init()`.

    Raises:
        TypeError: `model` is no `torch.nn.Module`, or `optimizer` no `torch.optim.Optimizer`.
        ValueError: `every` isn't a whole number of at least 1.
        RaftgridError: the model would depend on which process computes a step. The block raises it
            at any time; docs/reference/python.md lists the loops that it refuses.
    """

    _open: ClassVar[Optional["Run"]] = None
    _blocks: ClassVar[_checks.Blocks] = _checks.Blocks()

    def __init__(
        self,
        model: Any,
        optimizer: Any,
        every: int,
        *,
        keep: Sequence[Any] = (),
        schedule: Optional[Schedule] = None,
        combine: Optional[Combination] = None,
        trained_later: Any = (),
        store_frozen: Optional[bool] = None,
        job: Optional[Job] = None,
    ) -> None:
        if not isinstance(model, torch.nn.Module) or not isinstance(optimizer, torch.optim.Optimizer):
            raise TypeError("the first arguments must be a torch.nn.Module and a torch.optim.Optimizer")
        if not isinstance(every, int) or every < 1:
            raise ValueError(f"every is {every!r}: it must be a whole number, at least 1")
        torch_module.reshard(model)
        _checks.check_parameters(model, optimizer)
        self.model, self.optimizer, self.every = model, optimizer, every
        self.job = job or init()
        self.step: Optional[Step] = None
        """The step that the current batch belongs to."""
        self.has_ended = False
        """True when the job has ended, or this task must stop."""
        self._kept = list(keep)
        self._schedule, self._combine = schedule, combine
        self._frozen_settings = {"trained_later": trained_later, "store_frozen": store_frozen}
        self._hooks = ExitStack()
        self._has_started = False
        self._accumulation = _checks.Accumulation()
        self._other_optimizers = _checks.OtherOptimizers(model, optimizer, self._kept)
        self._scaler_was_checked = False
        self._global_step_was_read = False
        self._batch_has_update = False
        self._is_updating = False
        self._updates = 0
        self._logged: Dict[str, Tuple[Any, int]] = {}
        """Sum and count of each metric in this step."""

    @property
    def global_step(self) -> int:
        """How many updates this shard had before the current batch. Use it in the place of a counter
        of your own, which would count the updates of this process."""
        self._global_step_was_read = True
        if self.step is None:
            return self.total_steps if self.has_ended else 0
        return self.step.round * self.every + min(self._updates, self.every - 1)

    @property
    def total_steps(self) -> int:
        """How many updates each shard has in the whole job."""
        return self.job.num_rounds * self.every

    def batches(self, loader: Any) -> Iterator[Any]:
        """Yields the batches of all steps of this process, until the job ends. Call it once. Each
        batch has `loader.batch_size` rows, also at the end of an epoch.

        Args:
            loader: a DataLoader over all training data. Its dataset needs `__len__` and
                `__getitem__`.

        Raises:
            LeaseLost: the task has ended, or belongs to another attempt.
            RaftgridError: the loader or the loop wouldn't give the same result in each process, or
                the job has failed.
        """
        if Run._open is not self:
            raise RaftgridError("run.batches works only inside the `with` block of this run")
        self._loader_hook.remove()
        return self._start(loader)

    def log(self, **metrics: Any) -> None:
        """Reports numbers or tensors with one element. A round shows their means. Outside of the
        loop over the batches, they go into the task's log."""
        if self.step is None:
            self.job.log("metrics", **{name: float(value) for name, value in metrics.items()})
            return
        for name, value in metrics.items():
            # Tensors stay on their device, so that the loop doesn't wait for a GPU.
            value = value.detach().float() if torch.is_tensor(value) else value
            total, count = self._logged.get(name, (0.0, 0))
            self._logged[name] = (total + value, count + 1)

    def __enter__(self: R) -> R:
        if Run._open is not None or self._has_started or Run._blocks.is_second(self.model, self.job):
            raise RaftgridError(
                "a job has one training loop: put one `with` block around all epochs, "
                "and submit another job for a second phase"
            )
        self._loader_hook = LoaderHook(self.model, self._start, lambda: self.has_ended)
        self._hooks.callback(self._loader_hook.remove)
        self._hooks.enter_context(self.optimizer.register_step_pre_hook(self._before_optimizer_step))
        self._hooks.enter_context(register_optimizer_step_post_hook(self._after_any_optimizer_step))
        # TorchScript optimizes a function after its first calls in a process, which changes the bits.
        self._hooks.enter_context(torch.jit.optimized_execution(False))
        Run._open = self
        return self

    def __exit__(self, error_type: Any, *_: Any) -> None:
        self._hooks.close()
        Run._open = None
        if error_type is not None or self.has_ended:
            return
        if self._has_started:
            raise RaftgridError(
                "the loop ended before the job: don't use `break`, because the job's rounds decide how long it trains"
            )
        raise RaftgridError("the block trained nothing: loop over run.batches(loader) inside it")

    def _start(self, loader: Any) -> Iterator[Any]:
        if self._has_started:
            raise RaftgridError(
                "a second loop over training data began, but the first one must run through the whole job: "
                "don't leave it with `break`, and use torch.no_grad() or model.eval() for other loops"
            )
        self._has_started = True
        # With one update in a step, workers would only load batches that aren't used.
        return self._all_steps(Batches(loader, self.job, uses_workers=self.every > 1))

    def _all_steps(self, batches: Batches) -> Iterator[Any]:
        # Until the first batch, the script may still load weights or move the model to a device.
        settings = {**self._frozen_settings, **self._job_settings()}
        self._begin_job()
        self.job.init_model(self.model, schedule=self._schedule, combine=self._combine, **settings)
        self._flags = Flags(self.model)
        self._write_checks = self._checks_after_update()
        self._holders = [*self._stateful(), self._flags, *map(Flags, _checks.modules(self._kept))]
        first_state = copy.deepcopy(self._state())
        for step in self.job.rounds():
            step.load(self.model)
            # Loading the own state copies no tensor, but converts it as a restore would.
            states = self._state() if step.is_continued else step.state or copy.deepcopy(first_state)
            for holder, state in zip(self._holders, states):
                holder.load_state_dict(_states.loadable(state, self.model))
            self._begin_step(step)
            self.step, self._updates, self._logged = step, 0, {}
            if not (yield from self._one_step(step, batches)):
                break
        self.step = None
        self.job.load_final(self.model)
        self.has_ended = True
        Run._blocks.note_end(self.model, self.job)

    def _one_step(self, step: Step, batches: Batches) -> Generator[Any, None, bool]:
        """Pushes when the loop asks for the batch after the last update. By then, it has also called
        its scheduler, its scaler and `log`. Returns False if the task must stop before the push."""
        rates, positions = _checks.learning_rates(self.optimizer), self._scheduler_positions()
        rows = 0
        for batch in batches.iterate(step):
            self._batch_has_update, scale = False, self._scale()
            yield batch
            for check in self._write_checks:
                check.end()
            self._other_optimizers.count_batch()
            rows += batches.size
            # After an overflow, a GradScaler leaves out optimizer.step() and lowers its scale.
            overflowed = self._scale() < scale
            self._accumulation.count_batch(self._batch_has_update or overflowed)
            self._updates += self._batch_has_update or overflowed
            if self._is_complete():
                break
            if self.job.should_all_stop():
                return False
        if len(self.optimizer.param_groups) != len(rates):
            raise RaftgridError(
                "the loop adds a parameter group: give the optimizer all parameters at the start, also frozen ones"
            )
        if not overflowed:
            self._check_learning_rate(rates, positions)
        metrics = {name: float(total) / count for name, (total, count) in self._logged.items()}
        self._end_step()
        state = self._state()
        self._push(step, rows, metrics, state if any(state) else None)
        return True

    def _before_optimizer_step(self, optimizer: Any, args: Any, kwargs: Any) -> Any:
        if self.has_ended:
            if all(parameter.grad is None for parameter in _checks.parameters(optimizer)):
                return None  # it changes nothing
            raise RaftgridError(
                "optimizer.step() came after the job's last round: train on one DataLoader, without itertools.cycle "
                "or itertools.chain, and join datasets with torch.utils.data.ConcatDataset"
            )
        if self.step is None:
            raise RaftgridError(
                "optimizer.step() used data that raftgrid doesn't control: loop over run.batches(loader), "
                "or over a DataLoader after model.train()"
            )
        if self._batch_has_update:
            raise RaftgridError("optimizer.step() came twice for one batch: take each batch from run.batches(loader)")
        if not self._scaler_was_checked:
            _checks.check_scaler_is_kept(self._kept)
            self._scaler_was_checked = True
        self._batch_has_update = self._is_updating = True
        return None

    def _after_any_optimizer_step(self, optimizer: Any, *_: Any) -> None:
        if self.step is None:
            return
        if optimizer is self.optimizer:
            self._is_updating = False
            self._flags.check_update(self.step.round, self._updates, may_change=self._global_step_was_read)
        elif not self._is_updating:  # the script's optimizer may wrap another one
            self._check_other_optimizer(optimizer)
        if self._batch_has_update:
            for check in self._write_checks:
                check.begin()

    def _check_other_optimizer(self, other: Any) -> None:
        self._other_optimizers.check_step(other)

    def _checks_after_update(self) -> List[_checks.WriteCheck]:
        """Returns the checks for the time between an update and the next batch."""
        return [_checks.batch_norm_check(self.model)]

    def _check_learning_rate(self, rates_before: List[float], positions_before: List[Any]) -> None:
        if any(a == b for a, b in zip(positions_before, self._scheduler_positions())):
            raise RaftgridError(
                "the scheduler didn't advance, because the job is one long epoch: "
                "call scheduler.step() after each optimizer.step()"
            )
        if rates_before != _checks.learning_rates(self.optimizer):
            self._check_rate_may_change()

    def _scheduler_positions(self) -> List[int]:
        return [each.last_epoch for each in self._kept if hasattr(each, "last_epoch")]

    def _scale(self) -> float:
        return sum(each.get_scale() for each in self._kept if _checks.is_scaler(each))

    def _state(self) -> List[Any]:
        return [_states.storable(holder.state_dict()) for holder in self._holders]

    def _begin_job(self) -> None:  # noqa: B027
        """Called before the first model is made."""

    def _begin_step(self, step: Step) -> None:  # noqa: B027
        """Called after the model and the state of a step are loaded."""

    def _end_step(self) -> None:  # noqa: B027
        """Called before the state is read for the push."""

    @abstractmethod
    def _job_settings(self) -> Dict[str, Any]:
        """Returns the other arguments of `Job.init_model`."""

    @abstractmethod
    def _stateful(self) -> List[Any]:
        """Returns the objects that are in the state of a shard."""

    @abstractmethod
    def _is_complete(self) -> bool:
        """Returns whether the step needs no more batches."""

    @abstractmethod
    def _check_rate_may_change(self) -> None:
        """Raises RaftgridError unless the loop may change the learning rate."""

    @abstractmethod
    def _push(self, step: Step, rows: int, metrics: Dict[str, float], state: Any) -> None:
        """Sends the result of a step."""
