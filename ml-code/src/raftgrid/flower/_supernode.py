"""A SuperNode: a process that stays, and gives its messages to the ClientApp in their order."""

from __future__ import annotations

import itertools
import time
import traceback
from typing import Any

from flwr.app import Message, Metadata
from flwr.common.constant import SUPERLINK_NODE_ID, ErrorCode

from .._common.redaction import TASK_SECRETS
from ..seeds import new_secret, shard_seed
from ._app import App, fail_for_missing_module, from_bytes, to_bytes
from ._exit import ending_on_faults
from ._limits import ERROR_CHARACTERS_MAX
from ._mail import Mail, Payload, message_key, missed_key, release_key, reply_key
from ._seeds import Seeder
from ._settings import FIRST_NODE_ID, Settings
from ._site import Site
from ._tasks import end_after_the_server, in_background

_STATE_LOST = (
    "the SuperNode restarted on a machine without its context.state, "
    "and continues with an empty one"
)
_REPLY_LOST = (
    "the SuperNode stopped while it sent its reply, and a second one would reveal more of its data"
)


def run_supernode(settings: Settings, node: int) -> None:
    """Answers messages until the ServerApp's task has ended."""
    with ending_on_faults():
        mail = Mail(settings, settings.node_task(node))
        if settings.seed is not None:
            in_background(end_after_the_server, mail, settings, node, lambda: None)
            _answer_reproducibly(mail, _Client(settings, node), node)
        else:
            site = Site(settings.job, node)
            print(
                "the run is private, "
                f"so the output of the ClientApp stays on this machine, in {site.log}"
            )
            # First, so that `clean_up` knows the state.
            released = mail.get(release_key(node)) or {"number": None, "state": None}
            state = site.load(released["state"])
            in_background(end_after_the_server, mail, settings, node, site.clean_up)
            with site.keeping_output():
                _answer_privately(
                    mail, _Client(settings, node), node, site, state, released["number"]
                )


def _answer_reproducibly(mail: Mail, client: _Client, node: int) -> None:
    first = _count_replies(mail, node)
    stored: Payload | None = mail.get(reply_key(node, first - 1))["state"] if first else None
    state = b"" if stored is None else mail.load(stored)
    for number in itertools.count(first):
        sent = mail.wait(message_key(node, number))
        reply, content, new_state = client.answer(number, sent, mail.load(sent["content"]), state)
        replaced = None
        if new_state != state:
            replaced = stored
            stored = mail.store(new_state, f"state {number}")
            state = new_state
        # One write has the reply and the state. So after a crash, the message counts once.
        mail.put(
            reply_key(node, number),
            {**reply, "content": mail.store(content, "reply"), "state": stored},
        )
        mail.discard(replaced)


def _answer_privately(
    mail: Mail,
    client: _Client,
    node: int,
    site: Site,
    state: bytes | None,
    released: int | None,
) -> None:
    """state: None if it is lost. released: the last message whose reply an earlier attempt began to
    send."""
    for number in itertools.count(_count_replies(mail, node)):
        sent = mail.wait(message_key(node, number))
        if not client.settings.waits_for_all and mail.get(missed_key(node, number)):
            mail.put(
                reply_key(node, number),
                _error(ErrorCode.NODE_UNAVAILABLE, "the SuperNode was away"),
            )
            continue
        if state is None or number == released:
            reason = _STATE_LOST if state is None else _REPLY_LOST
            mail.put(
                reply_key(node, number),
                {**_error(ErrorCode.NODE_UNAVAILABLE, reason), "is_loss": True},
            )
            state = state or b""
            continue
        site.limit_log()
        reply, content, new_state = client.answer(number, sent, mail.load(sent["content"]), state)
        replaced = site.store(new_state) if new_state != state else None
        state = new_state
        # Two replies with different noise reveal more than one. So this write comes before the
        # first byte of the reply, and keeps later attempts from computing it again.
        mail.put(release_key(node), {"number": number, "state": site.state_id})
        site.discard(replaced)
        mail.put(reply_key(node, number), {**reply, "content": mail.store(content, "reply")})


def _count_replies(mail: Mail, node: int) -> int:
    """Returns how many replies earlier attempts have written. Their numbers have no gaps."""
    count = 0
    stride = 1
    while stride:
        if mail.get(reply_key(node, count + stride - 1)) is None:
            stride //= 2
        else:
            count = count + stride
            stride = stride * 2
    return count


class _Client:
    """Calls the ClientApp, and turns its exceptions into error replies."""

    def __init__(self, settings: Settings, node: int) -> None:
        self.settings = settings
        self._node = node
        self._app = App(settings)
        self._seeder = Seeder()
        self._client_app: Any = None
        self._load_error = self._load()

    def _seed(self, step: int) -> None:
        """Step 0 is the import, and the messages follow. Shard 0 is the ServerApp."""
        public = self.settings.seed
        self._seeder.seed(
            new_secret() if public is None else shard_seed(public, step, self._node + 1)
        )

    def _load(self) -> dict[str, Any] | None:
        self._seed(0)
        try:
            self._client_app = self._app.load("clientapp")
        except ModuleNotFoundError as error:
            fail_for_missing_module(error)
        except (Exception, SystemExit) as error:
            return _raised(ErrorCode.LOAD_CLIENT_APP_EXCEPTION, error)
        return None

    def answer(
        self, number: int, sent: dict[str, Any], content: bytes, state: bytes
    ) -> tuple[dict[str, Any], bytes, bytes]:
        """Returns the fields of the reply, its content, and the new state."""
        self._load_error = self._load_error and self._load()
        if self._load_error:
            return self._load_error, b"", state
        metadata = Metadata(
            run_id=self.settings.run_id,
            message_id=f"{self._node}/{number}",
            src_node_id=SUPERLINK_NODE_ID,
            dst_node_id=FIRST_NODE_ID + self._node,
            reply_to_message_id="",
            group_id=sent["group"],
            created_at=time.time(),
            ttl=sent["ttl"],
            message_type=sent["type"],
        )
        context = self._app.context(from_bytes(state))
        self._seed(number + 1)
        try:
            reply = self._client_app(
                message=Message(content=from_bytes(content), metadata=metadata), context=context
            )
            if reply.has_error():
                return _error(reply.error.code, reply.error.reason), b"", to_bytes(context.state)
            return {}, to_bytes(reply.content), to_bytes(context.state)
        except (Exception, SystemExit) as error:
            return _raised(ErrorCode.CLIENT_APP_RAISED_EXCEPTION, error), b"", state


def _raised(code: int, error: BaseException) -> dict[str, Any]:
    traceback.print_exception(error)
    return _error(code, f"{type(error).__name__}: {error}")


def _error(code: int, reason: str | None) -> dict[str, Any]:
    return {"error": [code, reason and TASK_SECRETS.text(reason)[:ERROR_CHARACTERS_MAX]]}
