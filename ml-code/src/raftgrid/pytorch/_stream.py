"""Splits data that can only be read in order: an IterableDataset, a generator, a sampler without a
length."""

from __future__ import annotations

import copy
import itertools
import json
import logging
import zlib
from typing import Any, Dict, Iterator, List, NamedTuple, Optional

import numpy as np
import torch
from torch.utils import data

from .._tensors import nested_values
from .._trainer.loop_states import Files
from .._trainer.snapshot import Snapshot
from ..errors import RaftgridError, TensorFileError
from ..job import Job
from ._source import LOADING, Batch, Position, Source, reseed, seed_of

_log = logging.getLogger("raftgrid")
_BOOKMARK = "stream"
_STATE = "state of the stream"


class _Turn(NamedTuple):
    """One batch for each rank of each shard. The last turn of an epoch may have fewer."""

    batches: List[Any]
    digest: int
    state: Optional[Snapshot]
    """The stream's `state_dict` before these batches."""


class Stream(Source):
    """Each process reads the whole stream, and the shards take its batches in turns. A process
    keeps the batches of a round, because it may compute several shards.

    A new process seeks with `load_state_dict` if the stream has it, and if the next batch is then
    the right one. Otherwise it reads from the start.
    """

    def __init__(self, job: Job, stream: Any) -> None:
        super().__init__(job, getattr(stream, "dataset", stream))
        self._stream = stream
        dataset = (
            stream.dataset
            if isinstance(stream, data.DataLoader) and not stream.num_workers
            else None
        )
        self._stateful = next(
            (each for each in (stream, dataset) if hasattr(each, "load_state_dict")), None
        )
        # The `state_dict` of torchdata's loader would start its workers, before they have their
        # epoch and seed.
        self._is_torchdata = isinstance(stream, data.DataLoader) and type(
            stream
        ).__module__.startswith("torchdata.")
        self._rewound: Any = dataset if self._is_torchdata else self._stateful
        self._first_state = copy.deepcopy(getattr(self._rewound, "state_dict", lambda: None)())
        self._iterator: Optional[Iterator[Any]] = None
        self._epoch = -1
        self._unread = 0
        self._turns: Dict[int, _Turn] = {}
        self._following = 0
        self._before: Files = {}

    def epoch(self, start: Position) -> Iterator[Batch]:
        shard, epoch, first = start
        self._seek(epoch, first)
        rank = self.job.rank if self.job.num_ranks > 1 else 0
        for number in itertools.count(first):
            batches = self._turn(number).batches
            is_last = not self._turn(number + 1).batches
            if not batches:
                raise RaftgridError(
                    "the training data have no batch: a generator can be read only once"
                )
            own = shard * self.job.num_ranks
            self._following = number + 1
            yield Batch(batches[(own + rank) % len(batches)], int(own < len(batches)), is_last)
            if is_last:
                return

    def save(self) -> Files:
        turn = self._turns.get(self._following)
        if turn is None or self.job.is_private:
            return {}
        bookmark = Snapshot([json.dumps([self._epoch, self._following, turn.digest]).encode()])
        return {
            _BOOKMARK: bookmark,
            **({_STATE: turn.state} if turn.state and turn.batches else {}),
        }

    def restore(self, files: Files) -> None:
        self._before = files

    def close(self) -> None:
        if self._iterator is not self._stream:
            self._iterator = None
            self._epoch = -1

    def _seek(self, epoch: int, number: int) -> None:
        *place, digest = json.loads(bytes(self._before.get(_BOOKMARK, b"[null]")))
        expected = digest if place == [epoch, number] else None
        is_behind = epoch != self._epoch or number < min(self._turns, default=self._unread)
        if (is_behind or number > self._unread) and expected is not None and _STATE in self._before:
            self._open(epoch, nested_values.unpack(bytes(self._before[_STATE]))[0], number)
            is_behind = (
                self._turn(number).digest != expected
            )  # a buffer for shuffling is often not in the state
        if is_behind:
            if number:
                _log.warning(
                    "raftgrid: "
                    "this process reads the stream from its start up to batch %d of its shards",
                    number,
                )
            if self._first_state is not None and (number or epoch <= max(self._epoch, 0)):
                self._rewound.load_state_dict(copy.deepcopy(self._first_state))
            self._open(epoch, {} if self._is_torchdata else None, 0)
        while self._unread < number:
            self._turns = {self._unread: self._read()}
        self._turns = {at: turn for at, turn in self._turns.items() if at >= number}
        if expected is not None and self._turn(number).digest != expected:
            raise RaftgridError(
                "the stream gives other batches in each process: give its shuffling a fixed seed"
            )

    def _open(self, epoch: int, state: Any, number: int) -> None:
        if self._iterator is self._stream:
            raise RaftgridError(
                "raftgrid must read the training data again: pass a DataLoader, not a generator"
            )
        for each in (self._stream, self.rows):
            if hasattr(each, "set_epoch"):
                each.set_epoch(epoch)
                break
        if state is not None and self._stateful is not None:
            self._stateful.load_state_dict(copy.deepcopy(state))
        reseed(
            seed_of(self.job, LOADING, epoch),
            filter(None, [getattr(self._stream, "generator", None)]),
        )
        self._iterator = iter(self._stream)
        self._epoch = epoch
        self._unread = number
        self._turns = {}

    def _turn(self, number: int) -> _Turn:
        if number not in self._turns:
            self._turns[number] = self._read()
        return self._turns[number]

    def _read(self) -> _Turn:
        assert self._iterator is not None
        state = self._state()
        reseed(seed_of(self.job, LOADING, self._epoch, self._unread))
        batches = list(itertools.islice(self._iterator, self.job.num_shards * self.job.num_ranks))
        self._unread += 1
        return _Turn(batches, _digest(batches[:1]), state)

    def _state(self) -> Optional[Snapshot]:
        try:
            return (
                None
                if self._stateful is None
                else Snapshot([nested_values.pack(self._stateful.state_dict(), {})])
            )
        except TensorFileError:
            return None


def _digest(value: Any, digest: int = 0) -> int:
    """Returns a checksum of the numbers and texts in a batch."""
    if torch.is_tensor(value) or isinstance(value, np.ndarray):
        flat = value.reshape(-1)
        value = flat[:: max(len(flat) // 64, 1)].tolist()
    elif hasattr(value, "values") and callable(value.values):
        value = list(value.values())
    if isinstance(value, (list, tuple)):
        for item in value:
            digest = _digest(item, digest)
        return digest
    return (
        zlib.crc32(repr(value).encode(), digest)
        if isinstance(value, (int, float, str, bytes))
        else digest
    )
