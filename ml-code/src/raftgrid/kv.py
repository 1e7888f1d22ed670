"""Replicated keys: small values that all replicas agree on.

Each write gives a key a higher revision. A write that names the expected revision fails if another
process has written the key since.

Each key gets the prefix in RAFTGRID_KEY_PREFIX, so that a script works in any group.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import grpc

from ._client import call_status
from ._client.control_plane import Client, RequestTooLarge, client_from_environment, request_id
from ._common.limits import ATTEMPT_TIMEOUT_S, CALL_TIMEOUT_S, KEY_WATCH_S
from ._common.services import Service
from ._generated import kv_pb2
from ._generated.wire_limits import PAGE_ROWS_MAX
from .errors import RaftgridError

_KV = Service(kv_pb2, "KvService")


class WriteRefused(RaftgridError):
    """The cluster refused a write, for example because the key's job has ended. A retry doesn't
    help."""


def _as_bytes(data: bytes | str) -> bytes:
    return data.encode() if isinstance(data, str) else data


class Value(NamedTuple):
    """The value of a key, and its revision."""

    data: bytes
    revision: int


class Keys:
    """Reads and writes replicated keys. A key can have 4 KiB with its prefix, and a value 3 MiB.

    Keys of a job are deleted when the job ends. Calls are retried for `timeout_s` seconds.

    Raises:
        AccessDenied: the caller may not use the key.
        LeaseLost: the keys belong to a task, and this process isn't its newest attempt.
        Unavailable: no replica answered in time. A write may have taken effect.
        WriteRefused: a write is invalid, or the key's job has ended.
    """

    def __init__(
        self,
        client: Client | None = None,
        task_id: str = "",
        lease_epoch: int = 0,
        job_id: str = "",
        timeout_s: float = CALL_TIMEOUT_S,
    ) -> None:
        self._client = client if client is not None else client_from_environment()
        self._task: dict[str, Any] = dict(task_id=task_id, lease_epoch=lease_epoch)
        self._job_id = job_id
        self._timeout_s = timeout_s
        self.prefix = os.environ.get("RAFTGRID_KEY_PREFIX", "")
        """What the cluster stores before each key."""

    @classmethod
    def for_task(cls, client: Client | None = None, timeout_s: float = CALL_TIMEOUT_S) -> Keys:
        """Returns the keys of this process's task and job. Outside of a task, they belong to
        none."""
        environ = os.environ
        epoch = int(environ.get("RAFTGRID_LEASE_EPOCH", "0") or 0)
        task_id = environ.get("RAFTGRID_TASK", "") if epoch else ""
        return cls(client, task_id, epoch, environ.get("RAFTGRID_JOB", ""), timeout_s)

    def without_job(self) -> Keys:
        """Returns the same keys. Those that it writes stay when the job ends."""
        return Keys(self._client, timeout_s=self._timeout_s, **self._task)

    def _write(self, method: str, request: Any) -> Any:
        try:
            return self._client.call_leader(_KV, method, request, self._timeout_s)
        except grpc.RpcError as error:
            raise WriteRefused(f"failed to write key {request.key!r}: {error.details()}") from error
        except RequestTooLarge as error:
            raise WriteRefused(
                f"failed to write key {request.key!r}: {error}; put large data in an artifact"
            ) from None

    def get(self, key: str) -> Value | None:
        """Returns the current value, or None if the key doesn't exist."""
        request = kv_pb2.GetRequest(key=self.prefix + key, linearizable=True)
        response = self._client.call_any(_KV, "Get", request, self._timeout_s)
        return Value(response.data, response.revision) if response.found else None

    def items(self, prefix: str, with_data: bool = True) -> Iterator[tuple[str, Value]]:
        """Yields the keys that begin with `prefix`, in the order of their bytes. It reads them in
        pages, so it may miss a key that is written in the meantime."""
        request = kv_pb2.ListRequest(
            prefix=self.prefix + prefix, limit=PAGE_ROWS_MAX, with_data=with_data
        )
        while True:
            page = self._client.call(_KV, "List", request, self._timeout_s)
            yield from (
                (it.key[len(self.prefix) :], Value(it.data, it.revision)) for it in page.keys
            )
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    def put(self, key: str, data: bytes | str) -> int:
        """Sets the key, and returns its new revision. A text is stored as UTF-8."""
        request = kv_pb2.AddRequest(
            key=self.prefix + key,
            data=_as_bytes(data),
            request_id=request_id(),
            job_id=self._job_id,
            **self._task,
        )
        return self._write("Add", request).revision

    def compare_and_set(
        self, key: str, data: bytes | str, expected: int
    ) -> tuple[bool, Value | None]:
        """Sets the key if its revision is `expected`. With 0, the key must not exist.

        Returns whether it was set, and the value after the call.
        """
        request = kv_pb2.CompareAndSetRequest(
            key=self.prefix + key,
            data=_as_bytes(data),
            expected=expected,
            request_id=request_id(),
            job_id=self._job_id,
            **self._task,
        )
        response = self._write("CompareAndSet", request)
        return response.swapped, Value(response.data, response.revision) if response.found else None

    def delete(self, key: str, expected: int = 0) -> bool:
        """Deletes the key. If `expected` isn't 0, the key must have this revision. Returns whether
        the key was deleted."""
        request = kv_pb2.DeleteRequest(
            key=self.prefix + key, expected=expected, request_id=request_id(), **self._task
        )
        return self._write("Delete", request).deleted

    def wait(self, key: str, timeout_s: float) -> Value | None:
        """Waits until the key exists, and returns its value. Returns None after `timeout_s`
        seconds."""
        deadline = time.monotonic() + timeout_s
        while True:
            value = self.get(key)
            left_s = deadline - time.monotonic()
            if value is not None or left_s <= 0:
                return value
            self.watch(key, min(left_s, KEY_WATCH_S))

    def watch(self, key: str, timeout_s: float, after: int = 0) -> Value | None:
        """Returns the value as soon as one replica has it, which may be an old one. Returns None
        after the timeout, in whole seconds and at least one, or when the replica fails. With
        `after`, the value must have a higher revision."""
        endpoint = self._client.preferred
        request = kv_pb2.WatchRequest(
            key=self.prefix + key, timeout_seconds=max(1, round(timeout_s)), from_revision=after
        )
        stream = self._client.stub(_KV, endpoint).Watch(
            request, timeout=timeout_s + ATTEMPT_TIMEOUT_S
        )
        try:
            for change in stream:
                if not change.deleted:
                    return Value(change.data, change.revision)
        except grpc.RpcError as error:
            call_status.raise_if_refused("Watch", error)
            self._client.note_failure(endpoint, error)
            time.sleep(0.05 + call_status.retry_after_s(error))
        finally:
            stream.cancel()
        return None
