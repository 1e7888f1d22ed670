"""Compares the data of the trainers at their first start, before any of them has a result."""

from __future__ import annotations

import json

from .._trainer.backend import Backend
from .._trainer.folder_backend import FolderBackend
from .._trainer.workerd_backend import WorkerdBackend
from ..errors import RaftgridError
from ..kv import Keys
from . import _data, _messages


def compare(backend: Backend, shard: int, fingerprint: list[float]) -> None:
    """Raises ScriptRefused if the first shard that came here has other data. It waits for none."""
    own = json.dumps([shard, fingerprint]).encode()
    first_shard, first = json.loads(_first_value(backend, own))
    if not _data.are_equal(first, fingerprint):
        raise _messages.different_data(
            f"shard {shard} starts with another data set than shard {first_shard}"
        )


def _first_value(backend: Backend, own: bytes) -> bytes:
    if isinstance(backend, FolderBackend):
        return backend.first_value("data", own)
    # A later attempt may belong to a changed script. It compares with its stored state.
    if not isinstance(backend, WorkerdBackend) or backend.info.attempt > 1:
        return own
    try:
        _, value = Keys.for_task().compare_and_set(f"raftgrid/data/{backend.info.job_id}", own, 0)
    except RaftgridError:  # the group may have no room for keys; each sync compares, too
        return own
    return value.data if value else own
