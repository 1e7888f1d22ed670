"""Keeps the counts of the newest executors without a name, so that lists of jobs show them."""

from __future__ import annotations

import time

from .._common.limits import ENDED_EXECUTORS_KEPT
from ..kv import Keys
from ._store import WORK_QUEUE

_INDEX = ".ended/"
"""No executor has this name."""


def keep_only_counts(executors: Keys, name: str) -> None:
    """Deletes the other keys of an executor, and all keys of the oldest ones. `executors` has the
    keys of all executors of a group."""
    keys = [key for key, _ in executors.items(f"{name}/", with_data=False)]
    for key in keys:
        if not (key.startswith(f"{name}/specs/") or key.endswith(f"/{WORK_QUEUE}")):
            executors.delete(key)
    if keys:
        executors.put(f"{_INDEX}{time.time_ns():020}", name)
    for key, value in list(executors.items(_INDEX))[:-ENDED_EXECUTORS_KEPT]:
        delete_keys(executors, value.data.decode())
        executors.delete(key)


def delete_keys(executors: Keys, name: str) -> None:
    for key, _ in list(executors.items(f"{name}/", with_data=False)):
        executors.delete(key)
