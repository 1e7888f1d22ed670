"""Calls and outcomes, as the cluster stores them."""

from __future__ import annotations

import math
import pickle
import sys
import zlib
from collections.abc import Iterable
from typing import Any, NamedTuple

from .._common.limits import OUTPUT_CHARACTERS_MAX

Piece = bytes | str
"""Bytes, or the name of the blob that has them."""

RETURNED = 0
RAISED = 1
FAILED = 2
"""The worker couldn't run the call, so it isn't finished."""
NOT_PICKLABLE = 3
"""The function returned a value that can't be pickled."""
STOPPED = 4
TIMED_OUT = 5
_ERROR_NAMES = {
    FAILED: "WorkerFailed",
    NOT_PICKLABLE: "NotPicklable",
    STOPPED: "CallStopped",
    TIMED_OUT: "CallTimedOut",
}

STDOUT = 1
STDERR = 2
LOG = 3
"""The warnings of this package, one in each line."""


class Call(NamedTuple):
    key: str
    """Identifies it when the script runs again. Empty if the executor has no name."""
    pieces: tuple[Piece, ...]
    """Those of `dump_call`."""
    modules: str = ""
    """The blob with the local modules that it needs, or ""."""
    timeout_s: float = math.inf

    def blob_names(self) -> list[str]:
        return [piece for piece in (*self.pieces, self.modules) if isinstance(piece, str) and piece]


class Outcome(NamedTuple):
    kind: int
    piece: Piece
    """The pickled value or exception."""
    text: str = ""
    """The traceback, or why there is no value."""
    exception: str = ""
    """The type and message of the exception that the function has raised."""

    def failure(self) -> str:
        """Returns `TYPE: MESSAGE`, or "" if the call has returned a value."""
        if self.kind in (RETURNED, RAISED):
            return self.exception
        return f"{_ERROR_NAMES[self.kind]}: {self.text}"


STOPPED_CALL = Outcome(STOPPED, b"", "the call was stopped")


class Printed(NamedTuple):
    stream: int
    text: str


_DROPPED = Printed(STDERR, "[some output is only in the log of a runner: gridctl job logs]\n")


def newest_output(printed: list[Printed]) -> list[Printed]:
    """Drops the oldest parts of a flood, and says so."""
    characters = sum(len(part.text) for part in printed)
    start = 0
    while characters > OUTPUT_CHARACTERS_MAX:
        characters -= len(printed[start].text)
        start += 1
    return [_DROPPED, *printed[start:]] if start else printed


def python_version() -> str:
    """Pickled code runs only with the same version."""
    return f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor}"


def pack(rows: Iterable[tuple[Any, ...]]) -> bytes:
    """Encodes calls or outcomes so that each version of Python reads them. Calls of one function
    are almost equal, so they compress well."""
    return zlib.compress(pickle.dumps(list(map(tuple, rows)), protocol=4), 1)


def unpack_calls(data: bytes) -> list[Call]:
    return list(map(Call._make, pickle.loads(zlib.decompress(data))))


def unpack_outcomes(data: bytes) -> list[Outcome]:
    return list(map(Outcome._make, pickle.loads(zlib.decompress(data))))


def unpack_output(data: bytes) -> list[Printed]:
    return list(map(Printed._make, pickle.loads(zlib.decompress(data))))
