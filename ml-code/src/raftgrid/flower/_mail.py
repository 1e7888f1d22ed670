"""The durable messages of a run. The keys of its job are below flower/JOB/.

    to/NODE/NUMBER     a message to a SuperNode; each SuperNode has its own numbers, from 0
    from/NODE/NUMBER   the reply; in a reproducible run also the SuperNode's state after it
    released/NODE/last the last reply that a private SuperNode began to send, and the id of its
                       state
    missed/NODE/NUMBER the ServerApp went on without the reply, because the SuperNode was away
    secret             the seed of a private ServerApp
    answer/HASH        an answer of the grid that depended on timing
    differences        where a restarted ServerApp differed

The cluster deletes the keys of a job when it ends, but a job may have only 1,024. So answers,
releases, and all but the first messages and replies, are named like checkpoints of the ServerApp's
task, for example checkpoint/JOB/serverapp/flower:to:0:500. The SuperNodes delete them. If they
can't, the cluster does when it deletes the job, before another job can take the name.

Only the newest attempt of a task can write. A message or reply is written once, and never changes.
"""

from __future__ import annotations

import base64
import hashlib
import json
import math
import time
from typing import Any

from .._client import artifacts
from .._client.control_plane import client_from_environment
from .._common.limits import CALL_TIMEOUT_S, KEY_WATCH_S, RETRY_FIRST_S
from .._common.services import Service
from .._generated import kv_pb2
from ..errors import RaftgridError
from ..kv import Keys
from ._limits import INLINE_BYTES_MAX, JOB_MESSAGES_MAX
from ._settings import Settings

Payload = dict[str, str]
"""Bytes in a value: {"base64": …} or {"artifact": NAME}."""


def message_key(node: int, number: int) -> str:
    return f"to/{node}/{number}"


def reply_key(node: int, number: int) -> str:
    return f"from/{node}/{number}"


def missed_key(node: int, number: int) -> str:
    return f"missed/{node}/{number}"


def release_key(node: int) -> str:
    return f"released/{node}/last"


class Mail:
    """Reads and writes JSON values for a task. Calls wait while the cluster is down."""

    def __init__(self, settings: Settings, task: str) -> None:
        self.client = client_from_environment(waits=True)
        self._keys = Keys.for_task(self.client)
        self._prefix = f"flower/{settings.job}/"
        self._task = task
        self._first_messages = JOB_MESSAGES_MAX // settings.nodes
        self._server_task = settings.server_task

    def _checkpoint_key(self, key: str) -> str:
        # The cluster deletes only names without a slash.
        return f"checkpoint/{self._server_task}/flower:{key.replace('/', ':')}"

    def _find(self, key: str) -> tuple[Keys, str]:
        """Returns the keys that `key` belongs to, and its name there."""
        kind = key.partition("/")[0]
        number = key.rpartition("/")[2]
        if kind in ("answer", "missed", "released") or (
            kind in ("to", "from") and int(number) >= self._first_messages
        ):
            return self._keys.without_job(), self._checkpoint_key(key)
        return self._keys, self._prefix + key

    def put(self, key: str, value: Any) -> None:
        keys, name = self._find(key)
        keys.put(name, json.dumps(value))

    def get(self, key: str) -> Any:
        """Returns None if the key doesn't exist."""
        keys, name = self._find(key)
        found = keys.get(name)
        return None if found is None else json.loads(found.data)

    def wait(self, key: str, deadline: float = math.inf) -> Any:
        """Waits for a key that never changes. Returns None if it doesn't exist at the deadline, a
        time of `time.monotonic`."""
        keys, name = self._find(key)
        while (left_s := deadline - time.monotonic()) > 0:
            found = keys.watch(name, min(left_s, KEY_WATCH_S))
            if found is not None:
                return json.loads(found.data)
            # The watched replica may be cut off. This read finds another one.
            if (value := self.get(key)) is not None:
                return value
        return self.get(key)

    def store(self, data: bytes, purpose: str) -> Payload:
        """Returns a payload for a value. Payloads with different purposes share no artifact."""
        if len(data) <= INLINE_BYTES_MAX:
            return {"base64": base64.b64encode(data).decode()}
        digest = hashlib.sha256(purpose.encode())
        digest.update(data)
        name = _folder(self._task) + digest.hexdigest()[:32]
        if not artifacts.is_taken(self.client, name):
            # With this kind and name, the artifact is at the latest deleted with its task.
            artifacts.put(self.client, name, data, "checkpoint")
        return {"artifact": name}

    def load(self, payload: Payload) -> bytes:
        if "base64" in payload:
            return base64.b64decode(payload["base64"])
        # The replica with the artifact may lag behind the one with the key.
        deadline = time.monotonic() + CALL_TIMEOUT_S
        while (data := artifacts.get(self.client, payload["artifact"])) is None:
            if time.monotonic() > deadline:
                raise RaftgridError(
                    f"artifact {payload['artifact']} with a message of this run was deleted"
                )
            time.sleep(RETRY_FIRST_S)
        return data

    def discard(self, payload: Payload | None) -> None:
        if payload is not None and "artifact" in payload:
            artifacts.delete(self.client, payload["artifact"])

    def discard_keys(self, prefix: str) -> None:
        """Deletes the keys with this prefix that don't end with the job."""
        request = kv_pb2.ListRequest(prefix=self._keys.prefix + self._checkpoint_key(prefix))
        while found := self.client.call(
            Service(kv_pb2, "KvService"), "List", request, CALL_TIMEOUT_S
        ).keys:
            for each in found:
                self._keys.delete(each.key.removeprefix(self._keys.prefix))

    def discard_all(self, task: str) -> None:
        """Deletes the artifacts that a task has stored."""
        for name in artifacts.names(self.client, _folder(task)):
            artifacts.delete(self.client, name)


def _folder(task: str) -> str:
    return f"{task}/messages/"
