"""Calls the control plane. A call is tried at one replica after another, with the same request
id.

While keys are in use, a thread probes the replicas from time to time. A replica gets reads from a
successful probe until its next failure. So only probes keep waiting for a replica that hangs.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
import os
import random
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

import grpc

from .._common.backoff import backoff_s
from .._common.limits import (
    ATTEMPT_TIMEOUT_S,
    CALL_TIMEOUT_S,
    ENDPOINTS_MAX,
    PING_INTERVAL_S,
    PING_TIMEOUT_S,
    PROBE_INTERVAL_S,
    PROBE_TIMEOUT_S,
    RETRY_FIRST_S,
    RETRY_MAX_S,
)
from .._common.services import Service
from .._generated import cluster_pb2, kv_pb2, task_pb2, types_pb2
from .._generated.wire_limits import MESSAGE_BYTES_MAX, SESSION_VALUE_BYTES_MAX
from ..errors import AccessDenied, RaftgridError, Unavailable
from . import call_status, proxy
from .access_file import Access, find_access
from .batcher import Batcher
from .suspects import Suspects
from .tokens import Token

T = TypeVar("T")
_log = logging.getLogger("raftgrid")
_grpc_process = 0
"""The process that first used gRPC, or 0."""
_jitter = random.Random()
"""Retries must not change the state of the script's `random`."""
_OPTIONS = {
    "grpc.max_receive_message_length": MESSAGE_BYTES_MAX,
    "grpc.max_send_message_length": MESSAGE_BYTES_MAX,
    "grpc.initial_reconnect_backoff_ms": 50,
    "grpc.min_reconnect_backoff_ms": 50,
    "grpc.max_reconnect_backoff_ms": 1000,
    "grpc.enable_retries": 0,  # gRPC doesn't know which calls are safe to retry
    # The timeout of a transfer is long, so pings must find a replica that hangs.
    "grpc.keepalive_time_ms": int(PING_INTERVAL_S * 1000),
    "grpc.keepalive_timeout_ms": int(PING_TIMEOUT_S * 1000),
    "grpc.http2.max_pings_without_data": 0,
}
_RETRIED_ELSEWHERE = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}
_RETRIED_LATER = {grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.ABORTED}
_CLUSTER = Service(cluster_pb2, "ClusterService")
_TASKS = Service(task_pb2, "TaskService")
_SESSION_FIELDS = {kv_pb2.AddRequest: "put", kv_pb2.GetRequest: "get"}
"""The requests that go in batches, with their fields in a call and an answer of a session."""
_PROBE_KEY = "raftgrid/probe"
"""The key that probes read, among those of the caller's group. It doesn't have to exist."""


class RequestTooLarge(RaftgridError):
    """A request has more bytes than a replica accepts. It wasn't sent."""


def check_process() -> None:
    """Raises RaftgridError if this process was forked from one that had already used gRPC. Calls
    could hang in it, because a fork doesn't copy gRPC's threads."""
    global _grpc_process
    _grpc_process = _grpc_process or os.getpid()
    if _grpc_process != os.getpid():
        raise RaftgridError(
            "this process was forked from one that had called the cluster, so it can't reach it: "
            "make such calls before the fork, or start processes with the method 'spawn', "
            "as a DataLoader does with multiprocessing_context='spawn'"
        )


def request_id() -> str:
    """Returns a UUIDv7, which contains the current time."""
    bits = (time.time_ns() // 1_000_000) << 80 | random.SystemRandom().getrandbits(76)
    bits = bits & ~(0xF << 76) | 0x7 << 76
    bits = bits & ~(0x3 << 62) | 0x2 << 62
    text = f"{bits:032x}"
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))


@contextlib.contextmanager
def _without_grpc_notes() -> Iterator[None]:
    """Keeps gRPC's notes off standard error, unless GRPC_VERBOSITY asks for them. gRPC reads that
    variable at its first channel, and child processes must not inherit our value."""
    is_ours = "GRPC_VERBOSITY" not in os.environ
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    try:
        yield
    finally:
        if is_ours:
            os.environ.pop("GRPC_VERBOSITY", None)


@_without_grpc_notes()
def _connect(endpoint: str, access: Access) -> grpc.Channel:
    url = proxy.find(endpoint)
    common = {**_OPTIONS, **({"grpc.http_proxy": url} if url else {"grpc.enable_http_proxy": 0})}
    if not access.ca:
        return grpc.insecure_channel(endpoint, options=list(common.items()))
    options = {
        **common,
        # Only the replicas of the cluster have this name, whatever their address is.
        "grpc.ssl_target_name_override": f"api.{access.cluster}",
        # In spite of its name, this is the time for a connection, including the handshake.
        "grpc.min_reconnect_backoff_ms": int(ATTEMPT_TIMEOUT_S * 1000),
    }
    return grpc.secure_channel(
        endpoint, grpc.ssl_channel_credentials(access.ca.encode()), list(options.items())
    )


def _group_prefix(key: str) -> str:
    """Returns `groups/GROUP/` if a group owns the key, and "" otherwise."""
    found = re.match("groups/[^/]+/", key)
    return found[0] if found else ""


class _StubWithToken:
    """Sends a token with each call of a stub."""

    def __init__(self, stub: Any, token: Token) -> None:
        self._stub = stub
        self._metadata = (("authorization", token.to_header()),)

    def __getattr__(self, method: str) -> Any:
        return functools.partial(getattr(self._stub, method), metadata=self._metadata)


class _ReadOnlyStub:
    """Keeps a script under `gridctl job replay` from writing with its user's identity."""

    def __init__(self, stub: Any) -> None:
        self._stub = stub

    def __getattr__(self, method: str) -> Any:
        if method not in ("Get", "List", "Members", "Stat", "State", "Watch"):
            raise RaftgridError(
                f"a replay only reads from the cluster, and the script calls {method}: "
                "leave that out if RAFTGRID_REPLAY is set"
            )
        return getattr(self._stub, method)


class Client:
    """Calls the replicas of a cluster. It is safe to use from several threads, and sends their
    concurrent puts and gets in batches.

    access: an access file, or only endpoints.
    waits: calls have no timeout, and wait until a replica answers.
    """

    def __init__(self, access: Access | Sequence[str], waits: bool = False) -> None:
        self._access = access if isinstance(access, Access) else Access(access)
        self._endpoints = list(self._access.endpoints)
        self._waits = waits
        self._preferred = 0
        self._cluster_id: str | None = None  # the cluster that answered the last probes
        self._readers: list[str] = []  # they take turns; the first one is next
        self._probes_due = time.monotonic() + PROBE_INTERVAL_S  # infinite while probes run
        self._probe_key = _PROBE_KEY
        self._channels: dict[str, grpc.Channel] = {}
        self._stubs: dict[Any, Any] = {}
        self._batchers = {field: Batcher() for field in _SESSION_FIELDS.values()}
        self._lock = threading.Lock()

    @property
    def preferred(self) -> str:
        """The replica that gets the next call."""
        with self._lock:
            return self._endpoints[self._preferred]

    def prefer(self, number: int) -> None:
        """Makes the next call go to the replica with this number, modulo those that it knows."""
        with self._lock:
            self._preferred = number % len(self._endpoints)

    def _learn(self, endpoint: str, is_leader: bool) -> None:
        """Adds a replica that has answered a probe, and prefers it if it leads."""
        with self._lock:
            self._add(endpoint)
            if is_leader and endpoint in self._endpoints:
                self._preferred = self._endpoints.index(endpoint)

    def _add(self, endpoint: str) -> None:
        if endpoint not in self._endpoints and len(self._endpoints) < ENDPOINTS_MAX:
            self._endpoints.append(endpoint)

    def stub(self, service: Service, endpoint: str) -> Any:
        """Returns the stub of a service at one replica."""
        check_process()
        token = self._access.token_for(endpoint)
        with self._lock:
            if endpoint not in self._channels:
                self._channels[endpoint] = _connect(endpoint, self._access)
            key = (service, endpoint)
            if key not in self._stubs:
                self._stubs[key] = service.stub(self._channels[endpoint])
            stub = self._stubs[key] if token is None else _StubWithToken(self._stubs[key], token)
        return _ReadOnlyStub(stub) if os.environ.get("RAFTGRID_REPLAY") else stub

    def disconnect(self) -> None:
        """Closes all channels, which ends the calls on them."""
        with self._lock:
            for channel in self._channels.values():
                channel.close()
            self._channels.clear()
            self._stubs.clear()

    def call_once(self, service: Service, method: str, request: Any, timeout_s: float) -> Any:
        """Calls the preferred replica once. If it fails, the next call prefers another one. Raises
        grpc.RpcError."""
        return self._call_on(self.preferred, service, method, request, timeout_s)

    def _call_on(
        self, endpoint: str, service: Service, method: str, request: Any, timeout_s: float
    ) -> Any:
        # gRPC would refuse it with the status of a busy replica, which is retried.
        if request.ByteSize() > MESSAGE_BYTES_MAX:
            raise RequestTooLarge(
                f"{method} has {request.ByteSize()} bytes, and a call may have {MESSAGE_BYTES_MAX}"
            )
        try:
            return getattr(self.stub(service, endpoint), method)(request, timeout=timeout_s)
        except grpc.RpcError as error:
            self.note_failure(endpoint, error)
            raise

    def _call_batched(
        self, endpoint: str, service: Service, method: str, request: Any, timeout_s: float
    ) -> Any:
        """Like `_call_on`, but the call may be in a batch of another thread, which may go to
        another endpoint. A call that fails there is sent again alone, and so gets the error of its
        own method."""
        field = _SESSION_FIELDS.get(type(request))
        deadline = math.inf

        def left_s() -> float:
            # The wait for a batch doesn't count. Otherwise a slow replica would look like a failed
            # one.
            nonlocal deadline
            deadline = min(deadline, time.monotonic() + timeout_s)
            return max(0.001, deadline - time.monotonic())

        def alone() -> Any:
            return self._call_on(endpoint, service, method, request, left_s())

        if field is None or request.ByteSize() > SESSION_VALUE_BYTES_MAX:
            return alone()
        return self._batchers[field].call(
            request,
            alone,
            lambda requests: self._send_batch(endpoint, field, requests, left_s()),
            timeout_s / 2,
        )

    def _send_batch(
        self, endpoint: str, field: str, requests: list[Any], timeout_s: float
    ) -> list[Any]:
        batch = task_pb2.SessionBatch(calls=[{field: request} for request in requests])
        try:
            batches = list(self.stub(_TASKS, endpoint).Session(iter([batch]), timeout=timeout_s))
        except grpc.RpcError:
            return []
        return [
            getattr(it, field) if it.HasField(field) else None
            for batch in batches
            for it in batch.answers
        ]

    def call(
        self,
        service: Service,
        method: str,
        request: Any,
        timeout_s: float = CALL_TIMEOUT_S,
        attempt_s: float = ATTEMPT_TIMEOUT_S,
    ) -> Any:
        """Calls until a replica answers. The request must be safe to send twice. Raises Unavailable
        after the timeout, AccessDenied, LeaseLost, and grpc.RpcError for another error that a retry
        can't fix."""

        def attempt(endpoint: str, left_s: float) -> Any:
            return self._call_on(endpoint, service, method, request, left_s)

        return self._retry(method, attempt, timeout_s, attempt_s)

    def call_any(self, service: Service, method: str, request: Any, timeout_s: float) -> Any:
        """Like `call`, for a linearizable read of a key, which any replica serves."""
        self._probe_if_due(request.key)

        def attempt(endpoint: str, left_s: float) -> Any:
            return self._call_batched(endpoint, service, method, request, left_s)

        return self._retry(method, attempt, timeout_s, ATTEMPT_TIMEOUT_S, self._next_reader)

    def call_leader(self, service: Service, method: str, request: Any, timeout_s: float) -> Any:
        """Like `call`, for a write of a key. Until a probe finds the leader, another replica
        forwards it."""
        self._probe_if_due(request.key)

        def attempt(endpoint: str, left_s: float) -> Any:
            return self._call_batched(endpoint, service, method, request, left_s)

        return self._retry(method, attempt, timeout_s, ATTEMPT_TIMEOUT_S)

    def stream(
        self, service: Service, method: str, run: Callable[[Any, float], T], timeout_s: float
    ) -> T:
        """Like `call`, for streams. `run` gets the method of a replica and a timeout in seconds,
        and does one attempt."""

        def attempt(endpoint: str, left_s: float) -> T:
            try:
                return run(getattr(self.stub(service, endpoint), method), left_s)
            except grpc.RpcError as error:
                self.note_failure(endpoint, error)
                raise

        return self._retry(method, attempt, timeout_s, timeout_s)

    def _retry(
        self,
        method: str,
        attempt: Callable[[str, float], T],
        timeout_s: float,
        attempt_s: float,
        choose: Callable[[], str] | None = None,
    ) -> T:
        """Repeats `attempt`, which gets an endpoint and its timeout in seconds. The endpoint is
        that of `choose`, or else the preferred one."""
        deadline = math.inf if self._waits else time.monotonic() + timeout_s
        failures = 0
        slept = 0
        suspects = Suspects()
        while True:
            left_s = deadline - time.monotonic()
            endpoint = suspects.required(failures) or (choose() if choose else self.preferred)
            try:
                return attempt(endpoint, max(0.001, min(left_s, attempt_s)))
            except grpc.RpcError as error:
                self._raise_if_refused(method, error)
                code = error.code()
                if code not in _RETRIED_ELSEWHERE and code not in _RETRIED_LATER:
                    raise
                suspects.note(endpoint, error)
                failures += 1
                has_tried_all = failures % len(self._endpoints) == 0
                pauses = code in _RETRIED_LATER or has_tried_all
                longest_pause_s = backoff_s(slept, RETRY_FIRST_S, RETRY_MAX_S)
                pause_s = _jitter.uniform(longest_pause_s / 2, longest_pause_s) if pauses else 0.0
                pause_s += call_status.retry_after_s(error)
                if time.monotonic() + pause_s >= deadline:
                    endpoints = ",".join(self._endpoints)
                    raise Unavailable(
                        f"no replica at {endpoints} served {method} within {timeout_s:g} s: "
                        f"{error.details()}"
                    ) from error
                if self._waits and failures == len(self._endpoints):
                    _log.warning("%s is retried: %s", method, error.details())
            if pause_s:
                time.sleep(pause_s)
                slept += 1

    def _raise_if_refused(self, method: str, error: grpc.RpcError) -> None:
        is_unknown = error.code() == grpc.StatusCode.UNAUTHENTICATED
        if (
            is_unknown
            and self._access.token is not None
            and self._access.token_for(self.preferred) is None
        ):
            why = (
                "the access file has no `ca`, "
                "and without TLS its token goes only to loopback addresses"
            )
            raise AccessDenied(f"access to {method} is denied: {why}") from error
        call_status.raise_if_refused(method, error)

    def note_failure(self, endpoint: str, error: grpc.RpcError) -> None:
        """Prefers another replica after an error that it may not have."""
        if error.code() in _RETRIED_ELSEWHERE:
            self._avoid(endpoint, call_status.leader(error))

    def _avoid(self, endpoint: str, leader: str) -> None:
        """Prefers the leader if it is known, or else the next replica."""
        self._remove_reader(endpoint)
        with self._lock:
            if leader and leader != endpoint:
                self._add(leader)
                if leader in self._endpoints:
                    self._preferred = self._endpoints.index(leader)
                    return
            if self._endpoints[self._preferred] == endpoint:
                self._preferred = (self._preferred + 1) % len(self._endpoints)

    def _next_reader(self) -> str:
        with self._lock:
            if not self._readers:
                return self._endpoints[self._preferred]
            self._readers.append(self._readers.pop(0))
            return self._readers[-1]

    def _add_reader(self, endpoint: str) -> None:
        with self._lock:
            if endpoint in self._endpoints and endpoint not in self._readers:
                self._readers.append(endpoint)

    def _remove_reader(self, endpoint: str) -> None:
        with self._lock:
            if endpoint in self._readers:
                self._readers.remove(endpoint)

    def _probe_if_due(self, key: str) -> None:
        check_process()
        with self._lock:
            if time.monotonic() < self._probes_due:
                return
            self._probes_due = math.inf
            self._probe_key = _group_prefix(key) + _PROBE_KEY
        try:
            threading.Thread(target=self._probe_all, name="raftgrid-probe", daemon=True).start()
        except RuntimeError:  # the process is ending, or has too many threads
            self._probes_due = time.monotonic() + PROBE_INTERVAL_S

    def _probe_all(self) -> None:
        """Probes the known endpoints, then the other members that the first healthy one names."""
        with self._lock:
            addresses = list(self._endpoints)
        cluster_id = self._cluster_id
        replicas = set()
        while addresses:
            address = addresses.pop(0)
            state = self._probe(address)
            # From here, a member's address may lead to another cluster, or to a replica that has
            # already answered at another address.
            if (
                state is None
                or cluster_id not in (None, state.cluster_id)
                or state.node_id in replicas
            ):
                self._remove_reader(address)
                continue
            replicas.add(state.node_id)
            self._learn(address, is_leader=state.role == "leader")
            self._add_reader(address)
            if len(replicas) == 1:
                cluster_id = state.cluster_id
                addresses += self._new_members(address)
        # If the whole cluster is gone, it may have been restored with another id.
        self._cluster_id = cluster_id if replicas else None
        self._probes_due = time.monotonic() + PROBE_INTERVAL_S

    def _probe(self, address: str) -> cluster_pb2.StateResponse | None:
        # A replica that is cut off or far behind reports its state, but fails this read.
        read = kv_pb2.GetRequest(key=self._probe_key, linearizable=True)
        try:
            self.stub(Service(kv_pb2, "KvService"), address).Get(read, timeout=PROBE_TIMEOUT_S)
            return self.stub(_CLUSTER, address).State(
                cluster_pb2.StateRequest(), timeout=PROBE_TIMEOUT_S
            )
        except grpc.RpcError:
            return None

    def _new_members(self, address: str) -> list[str]:
        request = cluster_pb2.MembersRequest(consistency=types_pb2.LOCAL)
        try:
            members = self.stub(_CLUSTER, address).Members(request, timeout=PROBE_TIMEOUT_S).members
        except grpc.RpcError:
            return []
        addresses = [member.client_address for member in members[:ENDPOINTS_MAX]]
        return [address for address in addresses if address and address not in self._endpoints]


def client_from_environment(waits: bool = False) -> Client:
    """Returns a client for the cluster that RAFTGRID_ACCESS and RAFTGRID_ENDPOINTS name. Workers
    set them for their tasks."""
    return Client(find_access(), waits)
