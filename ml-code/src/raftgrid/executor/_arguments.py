"""Stores each large argument once, and deletes it when no open call has it."""

from __future__ import annotations

import contextlib
import hashlib
import threading
import time
from collections import Counter
from typing import Dict, Iterable, List, Optional, Sequence, Set, Tuple

from .._common.limits import ARGUMENT_UNUSED_S, BLOB_BYTES_MIN
from ..errors import RaftgridError
from ._blobs import Blobs
from ._messages import Piece

_PREFIX = "argument-"


def blob_names(pieces: Iterable[Piece]) -> List[str]:
    return [piece for piece in pieces if isinstance(piece, str)]


class Arguments:
    """Counts the references to blobs, for all pools and threads of an executor.

    Only a process that submits deletes blobs. Another one can't know all open calls.
    """

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._transferring = threading.Lock()
        """Guards `_stored`, and is held during uploads and deletions. Take it first."""
        self._stored: Set[str] = set()
        self._counting = threading.Lock()
        self._references: Counter[str] = Counter()
        self._unused_since: Dict[str, float] = {}
        self._timer: Optional[threading.Timer] = None

    def put(self, buffers: Sequence[memoryview]) -> Tuple[Piece, ...]:
        """Returns the pieces of a call. It uploads and holds the large ones."""
        pieces = tuple(map(_to_piece, buffers))
        large = [(name, data) for name, data in zip(pieces, buffers) if isinstance(name, str)]
        if not large:
            return pieces
        self.hold(blob_names(pieces))
        try:
            with self._transferring:
                for name, data in large:
                    if name not in self._stored:
                        self._blobs.put(name, data)
                        self._stored.add(name)
        except BaseException:
            self.release(blob_names(pieces))
            raise
        return pieces

    def take_over(self) -> None:
        """Adds the blobs that earlier runs have left."""
        with self._transferring:
            names = [name for name in self._blobs.names() if name.startswith(_PREFIX)]
            self._stored.update(names)
        self.hold(names)
        self.release(names)

    def hold(self, names: Sequence[str]) -> None:
        with self._counting:
            for name in names:
                self._references[name] += 1
                self._unused_since.pop(name, None)

    def release(self, names: Sequence[str]) -> None:
        with self._counting:
            for name in names:
                self._references[name] -= 1
                if not self._references[name]:
                    del self._references[name]
                    self._unused_since[name] = time.monotonic()
            self._set_timer()

    def delete_unused(self, for_s: float = 0.0) -> None:
        """Deletes the blobs that no call has had for so many seconds. Raises Unavailable."""
        with self._transferring:
            with self._counting:
                latest = time.monotonic() - for_s
                due = {name for name, since in self._unused_since.items() if since <= latest}
                for name in due:
                    del self._unused_since[name]
            for name in due & self._stored:
                self._stored.remove(name)
                self._blobs.delete(name)

    def _set_timer(self) -> None:
        if self._unused_since and self._timer is None:
            self._timer = threading.Timer(ARGUMENT_UNUSED_S, self._on_timer)
            self._timer.daemon = True
            self._timer.start()

    def _on_timer(self) -> None:
        with contextlib.suppress(RaftgridError):  # `Executor.delete` and `take_over` find the rest
            self.delete_unused(ARGUMENT_UNUSED_S)
        with self._counting:
            self._timer = None
            self._set_timer()


def _to_piece(data: memoryview) -> Piece:
    if len(data) < BLOB_BYTES_MIN:
        return bytes(data)
    return _PREFIX + hashlib.sha256(data).hexdigest()[:32]
