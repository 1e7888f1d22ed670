"""The batches of a run as a loader for a framework."""

from __future__ import annotations

from typing import Any, Iterator


class OneEpoch:
    """No process reaches its length. Without a length, Lightning would fetch ahead, and so begin the
    next step too early."""

    def __init__(self, batches: Iterator[Any]) -> None:
        self._batches = batches

    def __iter__(self) -> Iterator[Any]:
        return self._batches

    def __len__(self) -> int:
        return 2**48
