"""What a shard keeps between its steps, and its file in the cluster."""

from __future__ import annotations

from typing import Iterator, NamedTuple, Optional

from .._tensors import tensor_file
from .._tensors.tensor_file import File, Params
from .snapshot import Snapshot

_MAGIC = b"rgstate2"
"""Starts a file that has more than the script's state. The length of the residual follows, then the
residual and the script's state."""


class ShardState(NamedTuple):
    """The state of a shard. After `detached`, its bytes and arrays never change."""

    script: Snapshot = Snapshot()
    """`step.state` as a file of `nested_values`, or one for each rank of an island. Empty for
    None."""
    residual: Optional[Params] = None
    """The rounding errors that error feedback adds to the next gradient."""

    def detached(self) -> ShardState:
        """See `Snapshot.detached`."""
        return self._replace(script=self.script.detached())

    def size_bytes(self) -> int:
        return len(self.script) + sum(array.nbytes for array in (self.residual or {}).values())


class _Joined(File):
    def __init__(self, *files: File) -> None:
        super().__init__([])
        self._files = files
        self._total_bytes = sum(map(len, files))

    def views(self) -> Iterator[memoryview]:
        return (view for file in self._files for view in file.views())


def to_file(state: ShardState) -> File:
    if not state.residual:
        return state.script
    residual = tensor_file.to_file(state.residual)
    return _Joined(File([_MAGIC + len(residual).to_bytes(8, "little")]), residual, state.script)


def from_file(file: Snapshot) -> ShardState:
    head = bytes(file.cut(0, 16))
    if not head.startswith(_MAGIC):
        return ShardState(file)
    end = 16 + int.from_bytes(head[8:], "little")
    return ShardState(file.cut(end, len(file)), tensor_file.from_bytes(bytes(file.cut(16, end))))
