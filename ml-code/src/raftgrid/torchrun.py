"""A rendezvous for torchrun that survives the loss of any machine::

    torchrun --rdzv-backend=raftgrid --rdzv-endpoint HOST:PORT[,HOST:PORT...] --rdzv-id ID ...

torchrun finds it if this package is installed. If the package is only in PYTHONPATH, run `python -m
raftgrid.torchrun` with the same arguments. In a task of raftgrid, `--rdzv-endpoint` can be omitted,
and the keys are deleted when the job ends. Elsewhere, the access file is that of RAFTGRID_ACCESS or
of `gridctl login`, and members of a group set RAFTGRID_KEY_PREFIX to `groups/GROUP/`.

`--rdzv-conf` takes the options of torch's dynamic rendezvous, and `call_timeout`: seconds that one
call to the cluster may take. The default is 60.

The state of a rendezvous is the value of a replicated key, and its token is the revision of this
key.
"""

from __future__ import annotations

import base64
import datetime
import hashlib
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from torch.distributed import Store
from torch.distributed.elastic.rendezvous import RendezvousHandler, RendezvousParameters
from torch.distributed.elastic.rendezvous.api import RendezvousConnectionError, RendezvousStateError
from torch.distributed.elastic.rendezvous.dynamic_rendezvous import (
    RendezvousBackend,
    Token,
    create_handler,
)

from ._common import job_packages
from ._generated.wire_limits import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from .errors import RaftgridError

# torch imports this module in the processes of scripts, too. They may have any protobuf and gRPC.
if TYPE_CHECKING:
    from .kv import Keys

CALL_TIMEOUT_S = 60
"""Default of `call_timeout`. It is longer than an election and the restart of a replica."""


class RaftgridRendezvousBackend(RendezvousBackend):
    """Stores the state of a rendezvous, at most 3 MiB. Raises RendezvousStateError for a larger
    one, and RendezvousConnectionError if a call to the cluster fails."""

    def __init__(self, keys: Keys, run_id: str) -> None:
        if not run_id:
            raise ValueError("The run id must be a non-empty string.")
        self._keys = keys
        self._key = _key(keys, run_id, "state")

    @property
    def name(self) -> str:
        return "raftgrid"

    def get_state(self) -> tuple[bytes, Token] | None:
        value = _call(lambda: self._keys.get(self._key))
        return None if value is None else (value.data, value.revision)

    def set_state(
        self, state: bytes, token: Token | None = None
    ) -> tuple[bytes, Token, bool] | None:
        """Without a token, there must be no state yet."""
        if token is not None and not isinstance(token, int):
            # The token comes from another backend, so it can't be the current one.
            current = self.get_state()
            return None if current is None else (*current, False)
        if len(state) > KV_VALUE_BYTES_MAX:
            raise RendezvousStateError(
                f"the state has {len(state)} bytes, the limit is {KV_VALUE_BYTES_MAX}"
            )
        swapped, value = _call(lambda: self._keys.compare_and_set(self._key, state, token or 0))
        return None if value is None else (value.data, value.revision, swapped)


class RaftgridStore(Store):
    """A c10d store on replicated keys. The nodes of a rendezvous use it until they have a store of
    their own. It raises the exceptions of `raftgrid.kv.Keys`."""

    def __init__(
        self, keys: Keys, run_id: str, timeout: datetime.timedelta = datetime.timedelta(seconds=300)
    ) -> None:
        super().__init__()
        self._keys = keys
        self._run_id = run_id
        self._timeout = timeout

    def _name(self, key: Any) -> str:
        return _key(self._keys, self._run_id, "store/" + _text(key))

    def set(self, key: Any, value: Any) -> None:
        """Sets a key."""
        self._keys.put(self._name(key), _bytes(value))

    def get(self, key: Any) -> bytes:
        """Waits for the key, and returns its value. Raises LookupError after the timeout."""
        value = self._keys.wait(self._name(key), self._timeout.total_seconds())
        if value is None:
            raise LookupError(f"key {_text(key)!r} was not set within {self._timeout}")
        return value.data

    def compare_set(self, key: Any, expected: Any, desired: Any) -> bytes:
        """Sets the key if it has the expected value. With "", it may also be missing. Returns the
        value after the call."""
        name = self._name(key)
        old = _bytes(expected)
        new = _bytes(desired)
        while True:
            value = self._keys.get(name)
            if value is None and old:
                return old
            if value is not None and value.data != old:
                return value.data
            swapped, _ = self._keys.compare_and_set(
                name, new, 0 if value is None else value.revision
            )
            if swapped:
                return new

    def add(self, key: Any, num: int) -> int:
        """Adds to a decimal number, and returns the sum. A missing key counts as 0."""
        name = self._name(key)
        while True:
            value = self._keys.get(name)
            total = (0 if value is None else int(value.data)) + num
            swapped, _ = self._keys.compare_and_set(
                name, str(total).encode(), 0 if value is None else value.revision
            )
            if swapped:
                return total

    def wait(self, keys: list[Any], override_timeout: datetime.timedelta | None = None) -> None:
        """Waits until all keys exist. Raises LookupError after the timeout."""
        timeout = self._timeout if override_timeout is None else override_timeout
        deadline = time.monotonic() + timeout.total_seconds()
        for key in keys:
            if self._keys.wait(self._name(key), max(0.0, deadline - time.monotonic())) is None:
                raise LookupError(f"key {_text(key)!r} was not set within {timeout}")

    def check(self, keys: list[Any]) -> bool:
        """Returns whether all keys exist."""
        return all(self._keys.get(self._name(key)) is not None for key in keys)

    def delete_key(self, key: Any) -> bool:
        """Deletes a key, and returns whether it existed."""
        return self._keys.delete(self._name(key))

    def set_timeout(self, timeout: datetime.timedelta) -> None:
        """Sets the timeout of `get` and `wait`."""
        self._timeout = timeout


def _text(key: Any) -> str:
    return key.decode("utf-8", "surrogateescape") if isinstance(key, bytes) else str(key)


def _bytes(value: Any) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(value)


def _key(keys: Keys, run_id: str, name: str) -> str:
    """Returns the replicated key. If it would be too long or have invalid characters, a hash
    replaces it."""
    key = f"torchrun/{run_id}/{name}"
    if (
        key.isprintable()
        and len((keys.prefix + key).encode("utf-8", "replace")) <= KV_KEY_BYTES_MAX
    ):
        return key
    digest = hashlib.sha256(key.encode("utf-8", "surrogateescape")).digest()
    return "torchrun/" + base64.urlsafe_b64encode(digest).decode().rstrip("=")


def _call(call: Callable[[], Any]) -> Any:
    import grpc

    try:
        return call()
    except (RaftgridError, grpc.RpcError) as error:
        raise RendezvousConnectionError(f"failed to call the raftgrid cluster: {error}") from error


def create(params: RendezvousParameters) -> RendezvousHandler:
    """Creates the rendezvous handler of one torchrun process. Raises ValueError if the endpoints
    are invalid or missing, and RaftgridError if the access file can't be used."""
    with job_packages.hidden():
        from ._client.access_file import find_access
        from ._client.control_plane import Client
        from .kv import Keys

    access = find_access(endpoints=params.endpoint or None)
    timeout_s = params.get_as_int("call_timeout", CALL_TIMEOUT_S) or CALL_TIMEOUT_S
    keys = Keys.for_task(Client(access), float(timeout_s))
    return create_handler(
        RaftgridStore(keys, params.run_id), RaftgridRendezvousBackend(keys, params.run_id), params
    )


def handler() -> Callable[[RendezvousParameters], RendezvousHandler]:
    """Returns `create`. This is the entry point that torchrun looks for."""
    return create


def main() -> None:
    """Runs torchrun with this rendezvous."""
    from torch.distributed.elastic.rendezvous import rendezvous_handler_registry
    from torch.distributed.run import main as torchrun

    try:
        rendezvous_handler_registry.register("raftgrid", create)
    except ValueError:
        pass  # the package is installed, so torchrun has already found it
    torchrun()


if __name__ == "__main__":
    main()
