"""Checks that a step of the loop gives the same result in every process."""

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


class Accumulation:
    """Counts the batches of each update.

    A loop counts its batches across the steps of its process. That is harmless only if all updates
    have the same number of them.
    """

    def __init__(self) -> None:
        self._usual: Optional[int] = None
        self._batches = 0

    def count_batch(self, ends_update: bool) -> None:
        self._batches += 1
        if self._batches > BATCHES_PER_UPDATE_MAX:
            raise RaftgridError(
                f"the loop took {BATCHES_PER_UPDATE_MAX} batches without optimizer.step(): "
                "call it on the optimizer that raftgrid got, or call model.eval() first if this loop validates"
            )
        if not ends_update:
            return
        if self._usual not in (None, self._batches):
            raise RaftgridError(
                f"optimizer.step() came after {self._batches} batches, and before that after {self._usual}: "
                "accumulate the same number each time, and don't fetch batches ahead"
            )
        self._usual, self._batches = self._batches, 0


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
        self._tensors, self._warning = list(tensors), warning
        self._versions: List[int] = []

    def begin(self) -> None:
        self._versions = [tensor._version for tensor in self._tensors]

    def end(self) -> None:
        versions, self._versions = self._versions, []
        if any(tensor._version != version for tensor, version in zip(self._tensors, versions)):
            _log.warning("raftgrid: %s", self._warning)
            self._tensors = []


class OtherOptimizers:
    """Refuses a second optimizer if its state or its parameters would stay in this process."""

    def __init__(self, model: Any, optimizer: Any, kept: Sequence[Any]) -> None:
        self._model, self._optimizer, self._kept = model, optimizer, kept
        self._first_batch: "WeakKeyDictionary[Any, int]" = WeakKeyDictionary()
        self._batch = 0

    def count_batch(self) -> None:
        self._batch += 1

    def check_step(self, other: Any) -> None:
        # An optimizer that exists for only one batch carries nothing to the next shard.
        if self._first_batch.setdefault(other, self._batch) == self._batch:
            return
        # A wrapper may share its state with the optimizer inside it.
        if other.state is self._optimizer.state:
            return
        if other not in self._kept:
            raise RaftgridError(
                "the state of a second optimizer must move with its shard: add the optimizer to keep, "
                "and also its module if that isn't a part of the model"
            )
        check_scheduler_is_kept(other, [each for each in self._kept if getattr(each, "optimizer", None) is other])
        check_parameters(torch.nn.ModuleList([self._model, *modules(self._kept)]), other)


def batch_norm_check(model: Any) -> WriteCheck:
    return WriteCheck(
        (buffer for name, buffer in model.named_buffers() if name.endswith("num_batches_tracked")),
        "a batch norm changed its statistics after optimizer.step(), so the model may differ between runs: "
        "if the loop validates, call model.eval() before that, and model.train() afterwards",
    )


def check_parameters(model: Any, optimizer: Any) -> None:
    """Raises RaftgridError if the optimizer trains something that the job wouldn't have."""
    in_model = {id(parameter) for parameter in model.parameters()}
    if not all(id(parameter) in in_model for parameter in parameters(optimizer)):
        raise RaftgridError(
            "the optimizer has parameters that aren't in the model: pass a module with all of them, "
            "such as torch.nn.ModuleList([encoder, head])"
        )


def check_scheduler_is_kept(optimizer: Any, kept: Sequence[Any]) -> None:
    """Raises RaftgridError if the optimizer has a scheduler that isn't kept."""
    # Each scheduler of PyTorch leaves this key. It may change the rate only after many rounds.
    if "initial_lr" in optimizer.param_groups[0] and not any(map(is_scheduler, kept)):
        raise RaftgridError("the optimizer has a scheduler that raftgrid doesn't know: pass keep=[scheduler]")


def check_scaler_is_kept(kept: Sequence[Any]) -> None:
    """Raises RaftgridError if the caller of `optimizer.step()` is a GradScaler that isn't kept."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_locals.get("self") if frame.f_code.co_name == "step" else None
        if is_scaler(caller) and caller not in kept:
            raise RaftgridError("the scale of a GradScaler must move with its shard: pass keep=[scaler]")
        frame = frame.f_back


def is_scaler(value: Any) -> bool:
    return isinstance(value, torch.amp.GradScaler) and value.is_enabled()


def is_scheduler(value: Any) -> bool:
    """Schedulers of other libraries have no common base class."""
    return hasattr(value, "optimizer") and hasattr(value, "step")


def modules(kept: Sequence[Any]) -> List[Any]:
    return [each for each in kept if isinstance(each, torch.nn.Module)]


def parameters(optimizer: Any) -> List[Any]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]


def learning_rates(optimizer: Any) -> List[float]:
    return [float(group.get("lr") or 0.0) for group in optimizer.param_groups]
