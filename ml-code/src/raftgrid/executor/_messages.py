"""Calls and outcomes, as the cluster stores them."""

from __future__ import annotations

import pickle
import zlib
from typing import Any, Iterable, List, NamedTuple, Tuple, Union

Piece = Union[bytes, str]
"""Bytes, or the name of the blob that has them."""

RETURNED = 0
RAISED = 1
FAILED = 2
"""The worker couldn't run the call, so it isn't finished."""
NOT_PICKLABLE = 3
"""The function returned a value that can't be pickled."""


class Call(NamedTuple):
    key: str
    """Identifies it when the script runs again. Empty if the executor has no name."""
    pieces: Tuple[Piece, ...]
    """Those of `dump_call`."""


class Outcome(NamedTuple):
    kind: int
    piece: Piece
    """The pickled value or exception."""
    text: str = ""
    """The traceback, or why there is no value."""


def pack(rows: Iterable[Tuple[Any, ...]]) -> bytes:
    """Encodes calls or outcomes so that each version of Python reads them. Calls of one function
    are almost equal, so they compress well."""
    return zlib.compress(pickle.dumps(list(map(tuple, rows)), protocol=4), 1)


def unpack_calls(data: bytes) -> List[Call]:
    return list(map(Call._make, pickle.loads(zlib.decompress(data))))


def unpack_outcomes(data: bytes) -> List[Outcome]:
    return list(map(Outcome._make, pickle.loads(zlib.decompress(data))))
