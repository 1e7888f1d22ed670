"""Sends the ServerApp's messages. After a restart, it finds those that were sent before."""

from __future__ import annotations

import hashlib
import threading
from typing import Any

from flwr.app import Message

from ._app import to_bytes
from ._limits import DIFFERENCES_MAX
from ._mail import Mail, message_key


class Outbox:
    """Numbers the messages of each SuperNode separately, because legacy strategies send from one
    thread per SuperNode. Different threads may send to different SuperNodes at once."""

    def __init__(self, mail: Mail, nodes: int, attempt: int) -> None:
        self._mail = mail
        self._attempt = attempt
        self._next = [0] * nodes
        self._is_replaying = [attempt > 1] * nodes
        self._node_locks = [threading.Lock() for _ in range(nodes)]
        self._store_lock = threading.Lock()
        self._differences_lock = threading.Lock()
        self.differences: list[str] = mail.get("differences") or []
        """Where this attempt or an earlier one differed."""
        self._replayed = [0] * nodes

    @property
    def sent(self) -> int:
        return sum(self._next)

    @property
    def replayed(self) -> int:
        """Messages that this attempt has compared with those of earlier ones."""
        return sum(self._replayed)

    def send(self, node: int, message: Message) -> int:
        """Returns the number of the message when it is durable."""
        content = to_bytes(message.content)
        sent = {
            "type": message.metadata.message_type,
            "group": message.metadata.group_id,
            "ttl": message.metadata.ttl,
            "sha256": hashlib.sha256(content).hexdigest(),
        }
        with self._node_locks[node]:
            if not (self._is_replaying[node] and self._replay(node, sent)):
                # A model that goes to many SuperNodes is uploaded by the first thread only.
                with self._store_lock:
                    sent["content"] = self._mail.store(content, "message")
                self._mail.put(message_key(node, self._next[node]), sent)
            self._next[node] += 1
            return self._next[node] - 1

    def _replay(self, node: int, sent: dict[str, Any]) -> bool:
        """Moves to the next earlier message of the same type, and returns whether there is one. Its
        reply counts even if the contents differ. A reply of another type would break a strategy."""
        while (earlier := self._earlier(node)) is not None:
            if earlier["type"] == sent["type"]:
                self._replayed[node] += 1
                if (earlier["sha256"], earlier["group"]) != (sent["sha256"], sent["group"]):
                    self._note(node, f"{_describe(earlier)} at first, then {_describe(sent)}")
                return True
            self._note(node, f"{_describe(earlier)} at first, then {_describe(sent)}")
            self._next[node] += 1
        self._is_replaying[node] = False
        return False

    def finish(self) -> None:
        """Notes the messages that only earlier attempts have sent."""
        for node, is_replaying in enumerate(self._is_replaying):
            if is_replaying and (earlier := self._earlier(node)) is not None:
                self._note(node, f"{_describe(earlier)} at first, then nothing")

    def _earlier(self, node: int) -> dict[str, Any] | None:
        return self._mail.get(message_key(node, self._next[node]))

    def _note(self, node: int, what: str) -> None:
        with self._differences_lock:
            if len(self.differences) < DIFFERENCES_MAX:
                where = (
                    f"message {self._next[node] + 1} to supernode-{node} in attempt {self._attempt}"
                )
                self.differences.append(f"{where}: {what}")
                self._mail.put("differences", self.differences)
                print(f"the ServerApp is not deterministic: {self.differences[-1]}")


def _describe(sent: dict[str, Any]) -> str:
    group = f" of group {sent['group'][:32]}" if sent["group"] else ""
    return f"{sent['type'][:64]}{group} with content {sent['sha256'][:8]}"
