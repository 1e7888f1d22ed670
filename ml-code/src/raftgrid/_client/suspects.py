"""Keeps a request that crashes replicas away from the rest of them.

One lost connection is what any crash looks like, so the request goes to another replica. If the
same happens there, it goes only to those two for a while.
"""

import time

import grpc

SUSPICION_S = 60.0
"""A service is back after this time."""
_BROKEN = ("Socket closed", "Connection reset", "Broken pipe", "Stream removed")
"""What gRPC says about a connection that has ended during a call."""


class Suspects:
    """The replicas that have vanished while they had one request."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}

    def note(self, endpoint: str, error: grpc.RpcError) -> None:
        cause = error.details() or ""
        if any(words in cause for words in _BROKEN) and "failed to connect" not in cause:
            self._since.setdefault(endpoint, time.monotonic())

    def required(self, attempt: int) -> str | None:
        """Returns the endpoint that the attempt with this number must use, if it has no choice."""
        oldest = time.monotonic() - SUSPICION_S
        self._since = {endpoint: at for endpoint, at in self._since.items() if at > oldest}
        return list(self._since)[attempt % 2] if len(self._since) == 2 else None
