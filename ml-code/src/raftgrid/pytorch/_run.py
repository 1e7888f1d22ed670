"""The block around a training loop (decision 0071). Its subclasses decide what a step sends."""

from __future__ import annotations

import copy
import dataclasses
import inspect
import logging
import os
import sys
from abc import ABC, abstractmethod
from contextlib import ExitStack, contextmanager
from typing import (
    Any,
    ClassVar,
    Dict,
    Generator,
    Iterable,
    Iterator,
    List,
    Optional,
    Sequence,
    Tuple,
    TypeVar,
    Union,
)

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from .._tensors import torch_module
from .._trainer.loop_states import Files
from ..combine import Combination
from ..errors import RaftgridError
from ..job import Job, Step, init
from ..schedule import Schedule
from . import _checks, _frames, _slots, _states
from ._epochs import Epochs, RangeHook
from ._feed import Feed
from ._loader_hook import LoaderHook
from ._loop import Loop
from ._progress import Progress
from ._proxy import LoaderProxy, Proxy
from ._rounds import Rounds
from ._source import BETWEEN_EPOCHS, COMPUTING, Numbers, Source, reseed, seed_of
from ._sources import source_of
from ._updates import BadBatches, before_update

R = TypeVar("R", bound="Run")
_log = logging.getLogger("raftgrid")


class _Ended(BaseException):
    """Leaves the block, because the job needs no more batches of this process."""


class Run(ABC):
    """What `with raftgrid.DiLoCo(...)` and `with raftgrid.DataParallel(...)` return.

    An update is a batch with `optimizer.step()`. A round ends after `every` of them, and with each
    epoch. All shards begin the next one with the job's model, and with the variables of shard 0.
    The job ends with the block. Then the module has the final model.

    Args:
        keep: objects that the loop changes, if raftgrid doesn't find them among its variables.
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
        if not isinstance(model, torch.nn.Module) or not isinstance(
            optimizer, torch.optim.Optimizer
        ):
            raise TypeError(
                "the first arguments must be a torch.nn.Module and a torch.optim.Optimizer"
            )
        if not isinstance(every, int) or every < 1:
            raise ValueError(f"every is {every!r}: it must be a whole number, at least 1")
        torch_module.reshard(model)
        _checks.check_parameters(model, optimizer)
        self.model = model
        self.optimizer = _slots.unwrapped(optimizer)
        self.every = every
        self.job = job or init()
        self.step: Optional[Step] = None
        """The step that the current batch belongs to."""
        self.has_ended = False
        """True when the job has ended, or this task must stop."""
        self._kept = [optimizer, *keep]
        self._schedule = schedule
        self._combine = combine
        self._frozen_settings = {"trained_later": trained_later, "store_frozen": store_frozen}
        self._hooks = ExitStack()
        self._rounds = Rounds(self.job)
        self._feed = Feed()
        self._accumulation = _checks.Accumulation(False)
        self._bad_batches = BadBatches(model, self.optimizer)
        self._holders: Optional[List[Any]] = None
        """The objects in the state of a shard. None until the job has begun."""
        self._own: Dict[str, Any] = {}
        """The rest of the state of the last step's shard."""
        self._epoch_loops: List[Epochs] = []
        self._between_epochs: Optional[int] = None
        """The round before which the script has run its code after an epoch."""
        self._is_loading = False
        self._is_updating = False
        self._batch_has_update = False
        self._ends_epoch = False
        self._pauses = False
        self._continues_epoch = False
        """See `Driver`."""
        self._updates = 0
        self._logged: Dict[str, Tuple[Any, int]] = {}
        """Sum and count of each metric in this step."""

    @property
    def global_step(self) -> int:
        """How many updates each shard had before the current batch."""
        return self._loop.progress.updates if self._holders is not None else 0

    @property
    def total_steps(self) -> int:
        """The most updates that each shard can have: the job's rounds times `every`."""
        return self.job.num_rounds * self.every

    def batches(self, loader: Any) -> Iterator[Any]:
        """Yields the batches of a loader, epoch after epoch, until the job ends.

        Raises:
            LeaseLost: the task has ended, or belongs to another attempt.
            RaftgridError: the loop wouldn't give the same result in each process, or the job has
                failed.
        """
        return self._begin_epoch(loader, is_endless=True)

    def steps(self, numbers: Union[int, range] = sys.maxsize) -> Iterator[int]:
        """Replaces `range` or `while True` in a loop that gets its data itself. All shards get the
        same numbers. They must draw their data at random, or choose them by `run.step.shard`.

        It raises the exceptions of `batches`.
        """
        return self._begin_epoch(
            Numbers(self.job, numbers if isinstance(numbers, range) else range(numbers)), False
        )

    def epochs(self, epochs: Iterable[Any]) -> Iterator[Any]:
        """Yields the items of the loop over the epochs. A new process begins at the job's current
        one. `for epoch in range(…)` in the file of the block doesn't need it."""
        return iter(self._new_epoch_loop(epochs, ""))

    def end_epoch(self) -> None:
        """Ends the loop over the batches after the current one. Unlike `break`, it keeps the
        updates of the round. The call of shard 0 counts for all."""
        self._ends_epoch = True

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
        if (
            Run._open is not None
            or self._holders is not None
            or Run._blocks.is_second(self.model, self.job)
        ):
            raise RaftgridError(
                "a job has one training loop: put one `with` block around all epochs"
            )
        own = inspect.currentframe()
        assert own is not None and own.f_back is not None
        block = own.f_back
        # A framework's callback has no variables to save.
        is_script = not _frames.is_own(block)
        # Variables and files can contain raw data.
        may_share = not self.job.is_private and "RAFTGRID_SITES" not in os.environ
        self._loop = Loop(
            block,
            self.model,
            self._kept,
            is_script and may_share,
            self._rounds.outputs if may_share else (),
        )
        self._hooks.callback(self._feed.close)
        if is_script:
            self._range_hook = RangeHook(block, self._new_epoch_loop)
            self._hooks.callback(self._range_hook.remove)
            self._hooks.callback(LoaderHook(self._hooked_batches, self._hooked_length).remove)
        self._hooks.enter_context(
            self.optimizer.register_step_pre_hook(self._before_optimizer_step)
        )
        self._hooks.enter_context(register_optimizer_step_post_hook(self._after_any_optimizer_step))
        # TorchScript optimizes a function after its first calls in a process, which changes the
        # bits.
        self._hooks.enter_context(torch.jit.optimized_execution(False))
        Run._open = self
        return self

    def __exit__(self, error_type: Any, *_: Any) -> bool:
        with self._hooks:
            Run._open = None
            if error_type is None and not self.has_ended:
                self._stop_job()
        return error_type is _Ended

    def _stop_job(self) -> None:
        if self._feed.place is None:
            raise RaftgridError(_checks.NO_BATCHES)
        if self.step is not None and (lost := self._updates + self._batch_has_update):
            why = (
                f"{self._feed.place}: "
                f"the script has left this loop after {lost} updates of a round, which are lost"
            )
            hint = "call run.end_epoch() in the place of `break`"
            if self.step.round == 0:
                raise RaftgridError(f"{why}, so it has trained nothing: {hint}")
            _log.warning("raftgrid: %s: to keep them, %s", why, hint)
        if self.step is not None or self._between_epochs is None:
            self._rounds.stop()
            self.job.load_final(self.model)
        elif self._rounds.peek() is not None:
            # The script may have loaded its best weights since the last epoch.
            self._rounds.stop()
        self._note_end()

    def _note_end(self) -> None:
        self.step = None
        self.has_ended = True
        self._rounds.close()
        Run._blocks.note_end(self.model, self.job)

    def _hooked_batches(self, loader: Any) -> Optional[Iterator[Any]]:
        return self._begin_epoch(loader, is_endless=False) if self._trains_on(loader) else None

    def _trains_on(self, data: Any, is_declared: bool = False) -> bool:
        """Returns whether the script begins an epoch. It needs gradients, and two of three signs:
        the training mode, the line of the last epoch, and its data.

        is_declared: the data are those of `split`.
        """
        if self._is_loading or not torch.is_grad_enabled():
            return False
        is_at_line = self._feed.is_at(_frames.of_loop(self._loop.block)[-1])
        has_data = (is_declared or self._feed.has(data)) and self.step is None
        return self.model.training + is_at_line + has_data >= 2

    def _hooked_length(self, loader: Any) -> Optional[int]:
        return None if self._is_loading else self._feed.length_of(loader)

    def _begin_epoch(self, data: Any, is_endless: bool) -> Iterator[Any]:
        if Run._open is not self:
            raise RaftgridError("the training data can be iterated only inside the `with` block")
        if self.has_ended:
            raise _Ended
        if self.step is not None:
            raise RaftgridError(
                f"{self._feed.place}: this loop was left in the middle, and begins again: "
                "call run.end_epoch() in the place of `break`, "
                "and look at single batches before the block"
            )
        if not is_endless:
            self._rounds.lift_default_limit()
        with self._loading():
            self._feed.begin(data, is_endless, _frames.of_loop(self._loop.block), self._source_of)
        batches: Iterator[Any] = self._epoch(lambda: batches)
        return batches

    def _source_of(self, data: Any, is_endless: bool) -> Source:
        return data if isinstance(data, Source) else source_of(self.job, data, is_endless)

    @contextmanager
    def _loading(self) -> Iterator[None]:
        """Lets loaders behave as without the block."""
        self._is_loading = True
        try:
            yield
        finally:
            self._is_loading = False

    def _new_epoch_loop(self, items: Iterable[Any], name: str) -> Any:
        """Only an outermost loop can be that over the epochs."""
        if self._loop.is_in_for_loop():
            return items
        self._epoch_loops.append(Epochs(items, name, len(self._epoch_loops), self._before_epoch))
        return self._epoch_loops[-1]

    def _before_epoch(self, epochs: Epochs) -> bool:
        """Returns whether the loop continues. In a new process, the loop over the epochs begins at
        the job's."""
        if epochs.place is None and self._feed.place is None:
            frame = _frames.of_loop(self._loop.block)[-1]
            epochs.place = frame, frame.f_lasti
            if self._rounds.has_trained():
                self._skip_epochs(epochs)
            self._reseed(BETWEEN_EPOCHS, 1 + epochs.number, epochs.position)
        elif epochs is self._loop.outer and self.step is None and not self.has_ended:
            self._loop.save_entry()
            self._reseed(BETWEEN_EPOCHS, 1 + epochs.number, epochs.position)
        return epochs is not self._loop.outer or not self.has_ended

    def _skip_epochs(self, epochs: Epochs) -> None:
        self._begin_job()
        step, files = self._next_step()
        progress = Progress.of(files)
        if progress.outer_position and progress.outer_name == epochs.name:
            self._load_model(step)
            # The mode tells the training loader from others, and this process doesn't know its line
            # yet.
            is_training = self.model.training
            self._loop.restore_entry(files)
            self.model.training = is_training
            epochs.position = progress.outer_position - 1

    def _begin_job(self) -> None:
        if self._holders is not None:
            return
        # Until now, the script may still load weights or move the model to a device.
        found = self._loop.variables.search()
        _checks.check_scheduler_is_known(self.optimizer, list(found.schedulers.values()))
        others = [each for each in found.of_shard.values() if each is not self.optimizer]
        self._scalers = list(filter(_checks.is_scaler, others))
        self._other_optimizers = _checks.OtherOptimizers(self.model, self.optimizer, others)
        settings = {**self._frozen_settings, **self._job_settings()}
        self.job.init_model(self.model, schedule=self._schedule, combine=self._combine, **settings)
        self._holders = [self.optimizer] * self._has_local_state() + others
        self._weights_check = _checks.WriteCheck(
            self.model.parameters(),
            "the script changes weights between two epochs, but each round begins with the job's",
        )
        self._first_state = copy.deepcopy(self._state())

    def _next_step(self) -> Tuple[Optional[Step], Files]:
        """Returns the next step and the loop's state before it. After the job, it returns None and
        the last state."""
        step = self._rounds.peek()
        files = self._rounds.state_before(step)
        if files is None:
            self._leave()
        assert files is not None
        self._loop.note_first_start(files)
        return step, files

    def _leave(self) -> None:
        """Leaves the block, because this task must stop."""
        self.job.load_final(self.model)
        self._note_end()
        raise _Ended

    def _load_model(self, step: Optional[Step]) -> None:
        _ = self.job.load_final(self.model) if step is None else step.load(self.model)

    def _epoch(self, own_iterator: Any) -> Iterator[Any]:
        """Yields batches until the job's next step is in another epoch, or there is none."""
        loop = self._loop
        if hasattr(self, "_range_hook"):
            self._range_hook.remove()
        loop.begin_batches(own_iterator(), self._epoch_loops)
        self._epoch_loops = []
        self._accumulation = _checks.Accumulation(_frames.may_fetch_ahead(loop.block))
        self._begin_job()
        is_first = True
        while True:
            step, files = self._next_step()
            before = Progress.of(files)
            round = before.rounds if step is None else step.round
            if is_first:
                self._note_epoch(
                    round, before, is_new=not files or self._between_epochs == before.rounds
                )
            is_first = False
            if step is not None and (round in loop.starts or not self._feed.has_ended(before)):
                yield from self._step(step, loop.starts.get(round, files), files)
                continue
            self._load_model(step)
            has_run = step is None and round in loop.starts and bool(files)
            if files:
                loop.restore(loop.starts[round] if has_run else files, {})
            if step is None:
                self._note_end()
            if has_run:
                raise _Ended  # the code after the epoch has seen this model
            self._between_epochs = before.rounds
            self._weights_check.begin()
            self._reseed(BETWEEN_EPOCHS, 0, before.rounds)
            return

    def _note_epoch(self, round: int, before: Progress, is_new: bool) -> None:
        """is_new: the script has just run its code before an epoch that the job hasn't begun."""
        loop = self._loop
        if is_new and round not in loop.starts and self._continues_epoch:
            loop.progress = dataclasses.replace(before, has_ended_early=False)
            self._weights_check.end()
            loop.save_start(round)
        elif is_new and round not in loop.starts:
            epoch = before.epoch + (self._between_epochs is not None)
            has_new_data = before.has_new_data or self._feed.has_new_data
            loop.progress = dataclasses.replace(
                before,
                epoch=epoch,
                updates_before_epoch=before.updates,
                batches=0,
                has_ended_early=False,
                has_new_data=has_new_data,
            )
            loop.repeats_in_epoch = (
                loop.outer is not None and loop.outer.position == before.outer_position
            )
            self._weights_check.end()
            loop.save_start(round)
            self._feed.belongs_to(epoch)
        elif loop.outer is not None and loop.outer.position == before.outer_position:
            self._feed.belongs_to(before.epoch)
        self._between_epochs = None

    def _step(self, step: Step, files: Files, of_source: Files) -> Generator[Any, None, None]:
        """Pushes when the loop asks for the batch after the last update. By then, it has also
        called its scheduler, its scaler and `log`."""
        self._rounds.take()
        self._restore(step, files)
        progress = self._loop.progress
        weight = 0
        is_over = False
        source = self._feed.source_of(progress)
        source.restore(of_source)
        if any(name.endswith("running_var") for name, _ in self.model.named_buffers()):
            source.avoid_single_rows()
        batches = self._feed.batches(source, step.shard, progress, self._rounds.cursor(step))
        while not is_over and self._updates < self.every:
            with self._loading():
                batch = next(batches)
            self._reseed(COMPUTING, step.seed, progress.batches)
            scale = self._scale()
            self._batch_has_update = False
            yield batch.value
            # After an overflow, a GradScaler leaves out optimizer.step() and lowers its scale.
            is_update = self._batch_has_update or self._scale() < scale
            self._end_batch()
            self._accumulation.count_batch(
                is_update, self._feed.place, progress.updates <= 1 and not batch.is_last
            )
            self._rounds.count(step, batch.span)
            weight = weight + batch.weight
            self._updates = self._updates + is_update
            self._batch_has_update = False
            progress.batches = progress.batches + 1
            progress.updates = progress.updates + is_update
            is_over = self._ends_epoch or batch.is_last
            if not is_over and self._updates < self.every and self.job.should_all_stop():
                self._leave()
        batches.close()
        if is_over and progress.updates == progress.updates_before_epoch:
            raise RaftgridError(f"{self._feed.place}: {_checks.NO_UPDATES}")
        progress.rounds = step.round + 1
        progress.has_ended_early = (
            self._ends_epoch or self._pauses or (is_over and source.length is None)
        )
        self._save(step, source, weight, is_complete=is_over)

    def _restore(self, step: Step, files: Files) -> None:
        assert self._holders is not None
        step.load(self.model)
        # Loading the own state copies no tensor, but converts it as a restore would.
        *states, self._own = (
            self._state(stays=True)
            if step.is_continued
            else step.state or copy.deepcopy(self._first_state)
        )
        for holder, state in zip(self._holders, states):
            _states.load(holder, state, self.model)
        # A shard that has skipped or missed the last round of an epoch still has values of that
        # one.
        self._loop.restore(
            files, self._own.get("carried", {}) if Progress.of(files).batches else {}
        )
        self._bad_batches.begin_step(self._own.get("skipped", 0))
        self.step = step
        self._updates = 0
        self._logged = {}
        self._ends_epoch = False
        self._groups = len(self.optimizer.param_groups)
        self._pauses = False
        self._begin_step(step)

    def _save(self, step: Step, source: Source, weight: int, is_complete: bool) -> None:
        if len(self.optimizer.param_groups) != self._groups:
            raise RaftgridError(
                "the loop adds a parameter group: "
                "give the optimizer all parameters at the start, also frozen ones"
            )
        metrics = {name: float(total) / count for name, (total, count) in self._logged.items()}
        if self._bad_batches.in_step:
            metrics["skipped_updates"] = self._bad_batches.in_step
        self._end_step()
        files, carried = self._loop.save(is_complete)
        self._rounds.set_state_after(step, self._loop.with_first_start({**files, **source.save()}))
        own = {
            "carried": carried,
            "skipped": 0 if self.job.is_private else self._bad_batches.in_a_row,
        }
        self._own = {name: value for name, value in own.items() if value}
        state = self._state()
        self.step = None
        self._push(step, weight, metrics, state if any(state) else None)

    def _reseed(self, purpose: int, *numbers: int) -> None:
        reseed(seed_of(self.job, purpose, *numbers), self._loop.variables.slots.generators)

    def _before_optimizer_step(self, optimizer: Any, args: Any, kwargs: Any) -> Any:
        if self.step is None:
            if self._holders is not None and all(
                each.grad is None for each in _checks.parameters(optimizer)
            ):
                return None  # it changes nothing
            raise RaftgridError(f"{_frames.caller(self._loop.block)}: {_checks.NO_BATCHES}")
        self._loop.check_update()
        if not self._loop.progress.updates:
            _checks.check_scaler_is_known(self._scalers)
        self._is_updating = True
        return before_update(args, kwargs, self._update)

    def _update(self) -> None:
        """Called in `optimizer.step()`, when the gradients exist."""
        self._batch_has_update = True
        if not hasattr(
            self.optimizer, "found_inf"
        ):  # a GradScaler leaves an overflow to a fused optimizer
            self._bad_batches.check()

    def _after_any_optimizer_step(self, optimizer: Any, *_: Any) -> None:
        if self.step is None:
            return
        if optimizer is self.optimizer:
            self._is_updating = False
        elif not self._is_updating:  # the script's optimizer may wrap another one
            self._check_other_optimizer(optimizer)

    def _check_other_optimizer(self, other: Any) -> None:
        self._other_optimizers.check_step(other)

    def _end_batch(self) -> None:
        self._other_optimizers.count_batch()

    def _scale(self) -> float:
        return sum(each.get_scale() for each in self._scalers)

    def _state(self, stays: bool = False) -> List[Any]:
        return [*(_states.storable(holder, stays) for holder in self._holders or ()), self._own]

    def _begin_step(self, step: Step) -> None:  # noqa: B027
        """Called after the model and the state of a step are loaded."""

    def _end_step(self) -> None:  # noqa: B027
        """Called before the state is read for the push."""

    @abstractmethod
    def _job_settings(self) -> Dict[str, Any]:
        """Returns the other arguments of `Job.init_model`. Called before the first model is
        made."""

    @abstractmethod
    def _has_local_state(self) -> bool:
        """Returns whether the state of the optimizer belongs to the shard."""

    @abstractmethod
    def _push(self, step: Step, weight: int, metrics: Dict[str, float], state: Any) -> None:
        """Sends the result of a step. `weight` is 0 if the shard's part of the epoch had ended."""


def split(loader: Any, job: Optional[Job] = None) -> Any:
    """Returns a loader whose epoch is that of one shard. Its `len` is right before the block, too.
    Use it if a scheduler needs that number, or if the training data are no DataLoader.

    Args:
        loader: a DataLoader, a wrapper around one, a list of batches, or any other iterable.
        job: the default is `raftgrid.init()`.
    """
    source = source_of(job or init(), loader, is_endless=False)

    def iterate() -> Iterator[Any]:
        run = Run._open  # noqa: SLF001
        is_training = run is not None and run._trains_on(source, is_declared=True)  # noqa: SLF001
        return run._begin_epoch(source, False) if run and is_training else iter(loader)  # noqa: SLF001

    kind = LoaderProxy if type(loader) is torch.utils.data.DataLoader else Proxy
    return kind(loader, iterate, lambda: source.length)
