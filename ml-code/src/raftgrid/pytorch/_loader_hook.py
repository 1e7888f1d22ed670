"""Lets a loop say `for batch in loader` where it means `for batch in run.batches(loader)`."""

from __future__ import annotations

import logging
from typing import Any, Callable, Iterator

import torch
from torch.utils.data import DataLoader

from .._common.limits import EMPTY_EPOCHS_MAX
from ..errors import RaftgridError

_log = logging.getLogger("raftgrid")


class LoaderHook:
    """Replaces `DataLoader.__iter__` until `remove`.

    The training loader is the first one that is iterated with gradients enabled and the model in
    training mode. Its first epoch is the whole job, and later epochs are empty. `start` takes that
    loader, and returns the batches of the job.
    """

    def __init__(self, model: Any, start: Callable[[Any], Iterator[Any]], has_ended: Callable[[], bool]) -> None:
        self._model, self._start, self._has_ended = model, start, has_ended
        self._original = DataLoader.__iter__
        self._training_loader: Any = None
        self._empty_epochs = 0
        DataLoader.__iter__ = lambda loader: self._iterate(loader)

    def remove(self) -> None:
        DataLoader.__iter__ = self._original

    def _iterate(self, loader: Any) -> Iterator[Any]:
        if not (torch.is_grad_enabled() and self._model.training):
            return self._original(loader)
        if not self._has_ended():
            self._training_loader = loader
            return self._start(loader)
        # A script may make a new loader for each epoch.
        if loader.dataset is not self._training_loader.dataset:
            return self._original(loader)
        self._empty_epochs += 1
        if self._empty_epochs == 1:
            _log.warning(
                "raftgrid: the first epoch ran through the whole job, so this epoch and later ones have no batches: "
                "remove the loop over epochs, and report means with run.log(loss=loss)"
            )
        if self._empty_epochs > EMPTY_EPOCHS_MAX:
            raise RaftgridError("the job has ended, but the loop goes on: use `for batch in run.batches(loader)` once")
        return iter(())
