"""The grid of the ServerApp. A restarted ServerApp gets the same answers from it as before.

Most answers need no record: the node ids are fixed, and replies never change and come in the order
of their messages. The grid records an answer only if it depends on timing.
"""

from __future__ import annotations

import hashlib
import math
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from flwr.app import Error, Message, Metadata, RecordDict
from flwr.common.constant import SUPERLINK_NODE_ID, ErrorCode
from flwr.serverapp import Grid
from flwr.supercore.run import Run

from ._app import from_bytes
from ._exit import ending_on_faults
from ._limits import LOSSES_MAX, SENDERS_MAX, TASK_CHECK_S
from ._mail import Mail, missed_key, reply_key
from ._outbox import Outbox
from ._presence import Presence
from ._settings import FIRST_NODE_ID, Settings
from ._tasks import absent_nodes, may_go_on_without

_EXPIRED = {
    "error": [ErrorCode.MESSAGE_UNAVAILABLE, "the TTL of the message ended before its reply came"]
}
_AWAY = {"error": [ErrorCode.NODE_UNAVAILABLE, "the SuperNode is away"]}


class _Open(NamedTuple):
    """A sent message. The ServerApp doesn't have its reply yet."""

    node: int
    number: int
    metadata: Metadata
    expires: float
    """A time of `time.monotonic`."""

    @property
    def id(self) -> str:
        return f"{self.node}/{self.number}"


class DurableGrid(Grid):
    """It is safe to use from several threads."""

    def __init__(self, mail: Mail, run: Run, settings: Settings, attempt: int) -> None:
        self._settings = settings
        self._mail = mail
        self._run = run
        self._node_ids = range(FIRST_NODE_ID, FIRST_NODE_ID + settings.nodes)
        self._is_restarted = attempt > 1
        self._senders = ThreadPoolExecutor(SENDERS_MAX, "raftgrid-send")
        self._open: dict[str, _Open] = {}
        self._empty_answers: Counter[str] = Counter()
        self._presence = Presence(mail, lambda: absent_nodes(mail, settings))
        self.outbox = Outbox(mail, settings.nodes, attempt)
        self.depends_on_timing = False
        """Whether an answer lacked a reply that wasn't there yet."""
        self.error_replies = 0
        self.losses: list[str] = []
        """The first states and replies that private SuperNodes have lost."""
        self._count_lock = threading.Lock()

    def set_run(self, run: Run) -> None:
        self._run = run

    @property
    def run(self) -> Run:
        return self._run

    def create_message(
        self,
        content: RecordDict,
        message_type: str,
        dst_node_id: int,
        group_id: str,
        ttl: float | None = None,
    ) -> Message:
        return Message(content, dst_node_id, message_type, ttl=ttl, group_id=group_id)

    @ending_on_faults()
    def get_node_ids(self) -> list[int]:
        """Returns the SuperNodes, without those of sites that have left. The messages of any other
        one that is down wait for it, or fail."""
        absent = self._presence.absent(self.outbox.sent) if self._settings.hides_absent else []
        self.depends_on_timing |= bool(absent)
        return [node_id for node_id in self._node_ids if node_id - FIRST_NODE_ID not in absent]

    def push_messages(self, messages: Iterable[Message]) -> list[str]:
        messages = list(messages)
        positions = defaultdict(list)
        for position, message in enumerate(messages):
            if message.metadata.dst_node_id not in self._node_ids:
                raise ValueError(
                    f"no SuperNode has the id {message.metadata.dst_node_id}; "
                    "see grid.get_node_ids()"
                )
            positions[message.metadata.dst_node_id - FIRST_NODE_ID].append(position)
        ids = [""] * len(messages)

        @ending_on_faults()
        def send_to(node: int) -> None:
            for position in positions[node]:
                metadata = messages[position].metadata
                sent = _Open(
                    node,
                    self.outbox.send(node, messages[position]),
                    metadata,
                    time.monotonic() + metadata.ttl,
                )
                ids[position] = sent.id
                _set_message_id(metadata, sent.id)
                self._open[sent.id] = sent

        list(self._senders.map(send_to, positions))
        return ids

    def pull_messages(self, message_ids: Iterable[str]) -> list[Message]:
        wanted = sorted(
            {sent.id: sent for id in message_ids if (sent := self._open.get(id))}.values()
        )
        return self._answer(wanted, -math.inf)

    def send_and_receive(
        self, messages: Iterable[Message], *, timeout: float | None = None
    ) -> list[Message]:
        wanted = [self._open[id] for id in self.push_messages(messages)]
        return self._answer(wanted, math.inf if timeout is None else time.monotonic() + timeout)

    def finish(self) -> None:
        """Completes `losses` and the differences of `outbox`, after the ServerApp has returned."""
        self.outbox.finish()
        for sent in list(self._open.values()):
            self._note_loss(sent, self._mail.get(reply_key(sent.node, sent.number)) or {})

    def _note_loss(self, sent: _Open, reply: dict[str, Any]) -> None:
        if reply.get("is_loss"):
            loss = f"message {sent.number + 1} to supernode-{sent.node}: {reply['error'][1]}"
            print(f"warning: {loss}")
            with self._count_lock:
                if len(self.losses) < LOSSES_MAX:
                    self.losses.append(loss)

    @ending_on_faults()
    def _answer(self, wanted: list[_Open], deadline: float) -> list[Message]:
        """Returns the replies that exist at the deadline, or those that an earlier attempt got."""
        if not wanted:
            return []
        # Each reply is given once. So after an answer with replies, the same question never comes
        # again.
        key = (
            "answer/"
            + hashlib.sha256(" ".join(sent.id for sent in wanted).encode()).hexdigest()[:32]
        )
        replies = self._replay(key, wanted) if self._is_restarted else None
        if replies is None:
            replies = self._collect(key, wanted, deadline)
        if replies:
            self._empty_answers.pop(key, None)
        else:
            self._empty_answers[key] += 1
        return [self._deliver(sent, replies[sent.id]) for sent in wanted if sent.id in replies]

    def _collect(self, key: str, wanted: list[_Open], deadline: float) -> dict[str, Any]:
        replies = {}
        for sent in wanted:
            reply = self._wait(sent, min(deadline, sent.expires))
            if reply is not None or time.monotonic() >= sent.expires:
                replies[sent.id] = _EXPIRED if reply is None else reply
        expired = [id for id, reply in replies.items() if reply is _EXPIRED]
        away = [id for id, reply in replies.items() if reply is _AWAY]
        empty = self._empty_answers[key]
        if empty or expired or away or len(replies) < len(wanted):
            self.depends_on_timing = True
            # One key counts the empty answers to a question, and has the answer that followed them.
            self._mail.put(
                key,
                {
                    "empty": empty + (not replies),
                    "ids": list(replies),
                    "expired": expired,
                    "away": away,
                },
            )
        return replies

    def _wait(self, sent: _Open, deadline: float) -> Any:
        """Returns None if there is no reply at the deadline."""
        key = reply_key(sent.node, sent.number)
        if self._settings.waits_for_all:
            return self._mail.wait(key, deadline)
        reply = self._mail.get(key)
        while reply is None:
            if may_go_on_without(self._mail, self._settings, sent.node):
                self._mail.put(missed_key(sent.node, sent.number), True)
                return _AWAY
            if time.monotonic() >= deadline:
                break
            reply = self._mail.wait(key, min(deadline, time.monotonic() + TASK_CHECK_S))
        return reply

    def _replay(self, key: str, wanted: list[_Open]) -> dict[str, Any] | None:
        """Returns None if no answer is recorded."""
        record = self._mail.get(key)
        if record is None:
            return None
        self.depends_on_timing = True
        if self._empty_answers[key] < record["empty"]:
            return {}
        errors = {
            **dict.fromkeys(record["expired"], _EXPIRED),
            **dict.fromkeys(record["away"], _AWAY),
        }
        replies = {
            sent.id: errors.get(sent.id) or self._mail.get(reply_key(sent.node, sent.number))
            for sent in wanted
            if sent.id in record["ids"]
        }
        return replies or None

    def _deliver(self, sent: _Open, reply: dict[str, Any]) -> Message:
        self._open.pop(sent.id, None)
        self._note_loss(sent, reply)
        metadata = Metadata(
            run_id=self._run.run_id,
            message_id=f"{sent.id}/reply",
            src_node_id=FIRST_NODE_ID + sent.node,
            dst_node_id=SUPERLINK_NODE_ID,
            reply_to_message_id=sent.id,
            group_id=sent.metadata.group_id,
            created_at=time.time(),
            ttl=sent.metadata.ttl,
            message_type=sent.metadata.message_type,
        )
        if "error" in reply:
            with self._count_lock:
                self.error_replies += 1
            return Message(error=Error(*reply["error"]), metadata=metadata)
        return Message(content=from_bytes(self._mail.load(reply["content"])), metadata=metadata)


def _set_message_id(metadata: Metadata, message_id: str) -> None:
    """An app may look for the reply to this id. Flower has no setter for it, so the metadata take
    the attributes of a new object."""
    renamed = Metadata(
        run_id=metadata.run_id,
        message_id=message_id,
        src_node_id=metadata.src_node_id,
        dst_node_id=metadata.dst_node_id,
        reply_to_message_id=metadata.reply_to_message_id,
        group_id=metadata.group_id,
        created_at=metadata.created_at,
        ttl=metadata.ttl,
        message_type=metadata.message_type,
        src_task_id=metadata.src_task_id,
        dst_task_id=metadata.dst_task_id,
    )
    vars(metadata).update(vars(renamed))
