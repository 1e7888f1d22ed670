"""Stores each large argument once, and deletes it when no open call has it."""

from __future__ import annotations

import contextlib
import hashlib
import threading
import time
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from .._common.limits import ARGUMENT_UNUSED_S, BLOB_BYTES_MIN
from ..errors import RaftgridError
from ._blobs import Blobs
from ._messages import Call

_PREFIX = "argument-"


class Blob(NamedTuple):
    name: str
    data: memoryview

    @classmethod
    def of(cls, data: memoryview) -> Blob:
        """Names the data by their content."""
        return cls(_PREFIX + hashlib.sha256(data).hexdigest()[:32], data)


class Arguments:
    """Counts the references to blobs, for all pools and threads of an executor.

    Only a process that submits deletes blobs. Another one can't know all open calls.
    """

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._transferring = threading.Lock()
        """Guards `_stored`, and is held during uploads and deletions. Take it first."""
        self._stored: set[str] = set()
        self._counting = threading.Lock()
        self._references: Counter[str] = Counter()
        self._unused_since: dict[str, float] = {}
        self._timer: threading.Timer | None = None

    def put(self, buffers: Sequence[memoryview], modules: Blob | None = None) -> Call:
        """Returns a call without a key. It uploads and holds its modules and its large pieces."""
        parts = [bytes(data) if len(data) < BLOB_BYTES_MIN else Blob.of(data) for data in buffers]
        pieces = tuple(part.name if isinstance(part, Blob) else part for part in parts)
        blobs = [part for part in (*parts, modules) if isinstance(part, Blob)]
        if blobs:
            self._upload(blobs)
        return Call("", pieces, modules.name if modules else "")

    def _upload(self, blobs: Sequence[Blob]) -> None:
        names = [blob.name for blob in blobs]
        self.hold(names)
        try:
            with self._transferring:
                for name, data in blobs:
                    if name not in self._stored:
                        self._blobs.put(name, data)
                        self._stored.add(name)
        except BaseException:
            self.release(names)
            raise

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
            with contextlib.suppress(RuntimeError):  # the interpreter ends, and so the executor
                self._timer.start()

    def _on_timer(self) -> None:
        with contextlib.suppress(RaftgridError):  # `Executor.delete` and `take_over` find the rest
            self.delete_unused(ARGUMENT_UNUSED_S)
        with self._counting:
            self._timer = None
            self._set_timer()
