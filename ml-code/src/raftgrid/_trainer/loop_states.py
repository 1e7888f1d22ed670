"""The state of a script's loop, which shard 0 hands to all steps of the next round (decision 0071).

A state has named files. The small ones are in the ledger. Each large one is an artifact, which is
uploaded and downloaded only when it has changed.
"""

from __future__ import annotations

import json
import zlib
from typing import Dict, List, Mapping, Tuple

from .._generated.wire_limits import LOOP_ARTIFACTS_MAX, LOOP_STATE_BYTES_MAX
from ..errors import RaftgridError
from .backend import Backend, LoopState
from .snapshot import Snapshot

Files = Dict[str, Snapshot]
_INLINE_BYTES_MAX = 4 * LOOP_STATE_BYTES_MAX
"""A larger file would hardly fit into the ledger, even compressed."""


class LoopStates:
    """Files are the same objects as long as they don't change."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._read: Dict[str, Snapshot] = {}
        """The artifacts of the state that was read last."""
        self._written: Dict[str, Snapshot] = {}

    def read(self, data: bytes) -> Files:
        """Returns the files of a state, and downloads those that this process lacks."""
        stored, files = _parse(data)
        known = {**self._read, **self._written}
        self._read = {
            each: known.get(each) or self._backend.get_state(each, 0)
            for each in set(stored.values())
        }
        return {**files, **{name: self._read[artifact] for name, artifact in stored.items()}}

    def write(self, files: Mapping[str, Snapshot]) -> LoopState:
        """Uploads the large files, except those of the state that was read last. The cluster may
        have deleted older ones. Raises RaftgridError if there are too many."""
        artifacts = {id(file): artifact for artifact, file in self._read.items()}
        stored: Dict[str, str] = {}
        small: List[str] = sorted(files, key=lambda name: len(files[name]))

        def store(name: str) -> None:
            if len(set(stored.values())) == LOOP_ARTIFACTS_MAX:
                raise RaftgridError(
                    f"the loop changes more than {LOOP_ARTIFACTS_MAX} large variables and files, "
                    f"such as {name}: put variables that belong together into one dict"
                )
            if id(files[name]) not in artifacts:
                artifacts[id(files[name])] = self._backend.put_state(files[name], 0)
            stored[name] = artifacts[id(files[name])]
            small.remove(name)

        for name in [
            name
            for name in small
            if id(files[name]) in artifacts or len(files[name]) > _INLINE_BYTES_MAX
        ]:
            store(name)
        while (
            len(data := _join(stored, {name: files[name] for name in small})) > LOOP_STATE_BYTES_MAX
            and small
        ):
            store(small[-1])
        self._written = {artifact: files[name] for name, artifact in stored.items()}
        return LoopState(data, tuple(self._written))


def _join(stored: Mapping[str, str], files: Mapping[str, Snapshot]) -> bytes:
    head = json.dumps(
        [stored, {name: len(file) for name, file in files.items()}], separators=(",", ":")
    )
    return zlib.compress(b"".join([head.encode(), b"\n", *map(bytes, files.values())]))


def _parse(data: bytes) -> Tuple[Dict[str, str], Files]:
    """Undoes `_join`."""
    if not data:
        return {}, {}
    head, _, rest = zlib.decompress(data).partition(b"\n")
    stored, lengths = json.loads(head)
    files = {}
    start = 0
    for name, length in lengths.items():
        files[name] = Snapshot([rest[start : start + length]])
        start = start + length
    return stored, files
