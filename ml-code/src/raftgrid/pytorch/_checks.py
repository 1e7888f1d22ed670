"""Checks for what a loop keeps outside of its variables, where no other process can restore it."""

from __future__ import annotations

import inspect
import logging
from typing import Any, Iterable, List, Optional, Sequence
from weakref import WeakKeyDictionary, WeakSet

import torch

from .._common.limits import BATCHES_PER_UPDATE_MAX
from ..errors import RaftgridError
from ..job import Job

_log = logging.getLogger("raftgrid")
NO_BATCHES = (
    "the block doesn't know the training data: loop over a DataLoader after model.train(), "
    "over raftgrid.split(data), or over run.steps()"
)
NO_UPDATES = (
    "this loop doesn't call optimizer.step() of the block's optimizer: "
    "if it validates, call model.eval() before it"
)


class Accumulation:
    """Counts the batches of each update in an epoch."""

    def __init__(self, may_fetch_ahead: bool) -> None:
        self._may_fetch_ahead = may_fetch_ahead
        self._counts: List[int] = []
        self._batches = 0

    def count_batch(self, ends_update: bool, place: Optional[str], is_early: bool) -> None:
        """is_early: the job has had at most one update, and the epoch goes on."""
        self._batches += 1
        if self._batches > BATCHES_PER_UPDATE_MAX:
            raise RaftgridError(f"{place}: {NO_UPDATES}")
        if not ends_update:
            return
        if (
            self._may_fetch_ahead
            and is_early
            and len(self._counts) == 1
            and self._counts[0] == self._batches + 1
        ):
            raise RaftgridError(
                f"{place}: this loop fetches a batch ahead, which may be that of another shard: "
                "loop over raftgrid.split(…) of the object that fetches ahead"
            )
        self._counts = [*self._counts[:1], self._batches]
        self._batches = 0


class Blocks:
    """The blocks of this process. On a cluster, a second one would find the job ended, and train
    nothing. Without a cluster, a new job may train a new model."""

    def __init__(self) -> None:
        self._used: "WeakSet[Any]" = WeakSet()
        self._has_used_cluster = False

    def note_end(self, model: Any, job: Job) -> None:
        self._used.update([model, job])
        self._has_used_cluster |= not job.is_local

    def is_second(self, model: Any, job: Job) -> bool:
        return self._has_used_cluster or model in self._used or job in self._used


class WriteCheck:
    """Warns once about writes to some tensors between `begin` and `end`. It doesn't raise, because
    the loop may have restored the old values.

    It reads version counters, so it doesn't wait for a GPU. These miss writes through `.data`.
    """

    def __init__(self, tensors: Iterable[Any], warning: str) -> None:
        self._tensors = list(tensors)
        self._warning = warning
        self._versions: List[int] = []

    def begin(self) -> None:
        self._versions = [tensor._version for tensor in self._tensors]

    def end(self) -> None:
        versions = self._versions
        self._versions = []
        if any(tensor._version != version for tensor, version in zip(self._tensors, versions)):
            _log.warning("raftgrid: %s", self._warning)
            self._tensors = []


class OtherOptimizers:
    """Refuses a second optimizer if its state or its parameters would stay in this process.

    known: those that are in the state of a shard.
    """

    def __init__(self, model: Any, optimizer: Any, known: Sequence[Any]) -> None:
        self._model = model
        self._optimizer = optimizer
        self._known = known
        self._first_batch: "WeakKeyDictionary[Any, int]" = WeakKeyDictionary()
        self._batch = 0

    def count_batch(self) -> None:
        self._batch += 1

    def check_step(self, other: Any) -> None:
        # An optimizer that exists for only one batch carries nothing to the next shard.
        is_new = (
            self._first_batch.setdefault(other, self._batch) == self._batch
            and other not in self._known
        )
        # A wrapper may share its state with the optimizer inside it.
        if is_new or other.state is self._optimizer.state:
            return
        if other not in self._known:
            raise RaftgridError(
                "raftgrid can't find the loop's second optimizer: "
                "make it before the block, and pass it in keep"
            )
        check_parameters(self._model, other)


def check_parameters(model: Any, optimizer: Any) -> None:
    """Raises RaftgridError if the optimizer trains something that the job wouldn't have."""
    in_model = {id(parameter) for parameter in model.parameters()}
    if not all(id(parameter) in in_model for parameter in parameters(optimizer)):
        raise RaftgridError(
            "the optimizer has parameters that aren't in the model: "
            "pass a module with all of them, such as torch.nn.ModuleList([encoder, head])"
        )


def check_scheduler_is_known(optimizer: Any, schedulers: Sequence[Any]) -> None:
    # Each scheduler of PyTorch leaves this key. It may change the rate only after many rounds.
    if "initial_lr" in optimizer.param_groups[0] and not schedulers:
        raise RaftgridError(
            "raftgrid can't find the optimizer's scheduler among the loop's variables: "
            "pass keep=[scheduler]"
        )


def check_scaler_is_known(scalers: Sequence[Any]) -> None:
    """Raises RaftgridError if the caller of `optimizer.step()` is another GradScaler."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_locals.get("self") if frame.f_code.co_name == "step" else None
        if is_scaler(caller) and caller not in scalers:
            raise RaftgridError(
                "raftgrid can't find the GradScaler among the loop's variables: pass keep=[scaler]"
            )
        frame = frame.f_back


def is_scaler(value: Any) -> bool:
    return isinstance(value, torch.amp.GradScaler) and value.is_enabled()


def parameters(optimizer: Any) -> List[Any]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]
