"""A worker in Python, without its tasks: it registers, renews leases with heartbeats, and drains.

A lease counts from the time at which the last acknowledged heartbeat was sent. After two thirds of
its length, the worker kills the task, because the control plane may soon give it to another one. If
another worker registers with the same name, this one ends.
"""

from __future__ import annotations

import argparse
import fcntl
import logging
import os
import platform
import random
import signal
import stat
import sys
import threading
import time
from pathlib import Path
from typing import Any, Callable, Dict, List, Optional, Sequence, Tuple

import grpc

from .._client import call_status
from .._client.access_file import Access, given_endpoints
from .._client.control_plane import Client
from .._common.backoff import backoff_s
from .._common.services import Service
from .._generated import task_pb2, types_pb2
from .._generated.wire_limits import HEARTBEAT_DEFAULT_MS, LEASE_TTL_DEFAULT_MS
from .._version import __version__
from ..errors import RaftgridError
from . import _identity
from ._generation import next_generation

NODES = Service(task_pb2, "NodeService")
HEARTBEAT_TIMEOUT_S = 2.0
HEARTBEAT_MAX_S = 10.0
"""Longest pause between heartbeats. A new leader gives this node no tasks until the next one."""
CHECK_INTERVAL_S = 0.02
"""Pause between two checks of all tasks."""
DRAIN_EXTRA_S = 5.0
"""How long a drain may take, in addition to the grace period of the tasks."""

_log = logging.getLogger("raftgrid.node")


def boottime() -> float:
    """Returns the seconds since the machine booted. They include suspensions, during which leases
    continue."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _restrict_to_owner(folder: Path) -> None:
    """Takes all permissions from the group and from others. A failure is only a warning, because
    the folder may belong to another user, as a mounted volume often does."""
    try:
        mode = stat.S_IMODE(folder.stat().st_mode)
        if not mode & 0o077:
            return
        if mode & stat.S_ISVTX:
            raise OSError("it is shared by all users, like /tmp")
        folder.chmod(mode & ~0o077)
    except OSError as error:
        _log.warning(
            "failed to make the directory private, "
            "so other users may read its files dir=%s cause=%s",
            folder,
            error,
        )


class LeasedTask:
    """An attempt of a task, whose lease this worker holds."""

    id: Tuple[str, int]
    """Task id and lease epoch."""
    renewed_at: float
    """When the last acknowledged heartbeat was sent, by the worker's clock."""
    is_confirmed: bool = False
    """Whether a heartbeat has renewed the lease. Before that, its age is unknown."""

    @property
    def is_over(self) -> bool:
        """Whether no part of the task runs or will run. The report may still be sent."""
        return False

    def stop(self, reason: str, grace_s: float) -> None:
        """Asks the task to end, and kills it after the grace period."""
        raise NotImplementedError

    def kill(self, reason: str) -> None:
        """Ends the task at once. If the lease is lost ("fenced" or "revoked"), nothing more is
        reported."""
        raise NotImplementedError

    def check(self, now: float, fence_after_s: float) -> None:
        """Kills the task if its lease or its grace period is over. Called often, and must not
        block."""
        raise NotImplementedError


class Node:
    """A worker. Subclasses run its tasks: `_poll` adds them to `_tasks`, and `remove` removes
    them."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.node_id: str = options.node_id
        self.dir = Path(options.dir).resolve()
        self.slots: int = options.slots or os.cpu_count() or 1
        self.stop_grace_s: float = options.stop_grace
        self.now = boottime
        self.dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        _restrict_to_owner(self.dir)
        self._options = options
        self._directory_lock = self._lock_directory()
        self.access = self._load_identity()
        self.client = Client(self.access)
        # Heartbeats have their own connections, so that nothing can delay them.
        self._heartbeat_client = Client(self.access)
        self._poll_client = Client(self.access)
        self._generation = next_generation(self.dir / "generation", time.time_ns() // 1_000_000)
        self._nonce = random.SystemRandom().getrandbits(63) | 1
        self._incarnation = 0
        self._ttl_s = LEASE_TTL_DEFAULT_MS / 1000
        self._interval_s = HEARTBEAT_DEFAULT_MS / 1000
        self._lock = threading.Lock()
        self._tasks: Dict[Tuple[str, int], LeasedTask] = {}
        self._draining = threading.Event()
        self._deregistering = threading.Event()
        self._ended = threading.Event()
        self._heartbeat_due = threading.Event()
        self._failure: Optional[str] = None
        self._usage = Usage()

    def _lock_directory(self) -> Any:
        lock = open(self.dir / "lock", "w")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise SystemExit(
                f"raftgrid.serve: another worker uses {self.dir}; try another --dir"
            ) from None
        return lock

    def _load_identity(self) -> Access:
        endpoints = given_endpoints(self._options.endpoints)
        try:
            if self._options.join:
                return _identity.join(self.dir, endpoints, self.node_id, self._options.join)
            return _identity.load(self.dir, endpoints)
        except (RaftgridError, OSError) as error:
            raise SystemExit(f"raftgrid.serve: node {self.node_id}: {error}") from None

    def _poll(self) -> None:
        """Takes tasks until the worker ends. Runs on its own thread."""
        raise NotImplementedError

    def run(self) -> int:
        """Runs until the worker has drained, and returns 0, or until it fails, and returns 1."""
        threads = {}
        for body in (self._check_tasks, self._send_heartbeats, self._poll):
            threads[body] = threading.Thread(
                target=self._run_thread, args=(body,), name=body.__name__, daemon=True
            )
            threads[body].start()
        _log.info("node starts node_id=%s slots=%d dir=%s", self.node_id, self.slots, self.dir)
        deadline = None
        while not self._ended.wait(CHECK_INTERVAL_S):
            if not self._draining.is_set():
                continue
            deadline = deadline or self.now() + self.stop_grace_s + DRAIN_EXTRA_S
            if not self._tasks or self.now() >= deadline:
                # The leader would refuse a heartbeat after the deregistration, and the worker would
                # fail.
                self._deregistering.set()
                self._heartbeat_due.set()
                threads[self._send_heartbeats].join(HEARTBEAT_TIMEOUT_S + 0.5)
                self._deregister()
                self._ended.set()
        if self._failure:
            print(
                f"raftgrid.serve: node {self.node_id}: {self._failure}", file=sys.stderr, flush=True
            )
        for task in self._leased_tasks():
            task.kill("revoked")
        if self._failure:
            return 1
        _log.info("node drained")
        return 0

    def _run_thread(self, body: Callable[[], None]) -> None:
        """Ends the worker if one of its threads fails."""
        try:
            body()
        except Exception as error:
            _log.exception("thread failed")
            self._fail(f"{body.__name__.strip('_')}: {error!r}")

    def drain(self) -> None:
        """Takes no new tasks, and returns the running ones to the queue."""
        self._draining.set()
        self._heartbeat_due.set()
        for task in self._leased_tasks():
            task.stop("drained", self.stop_grace_s)

    def remove(self, task: LeasedTask) -> None:
        """Removes a task that is over."""
        with self._lock:
            self._tasks.pop(task.id, None)

    def _leased_tasks(self) -> List[LeasedTask]:
        with self._lock:
            return list(self._tasks.values())

    @property
    def fence_after_s(self) -> float:
        """How long a task may run after its lease was renewed."""
        return self._ttl_s * 2 / 3

    def _check_tasks(self) -> None:
        # This thread makes no calls, so nothing delays the end of a task whose lease is over.
        while not self._ended.is_set():
            now = self.now()
            fence_after_s = self.fence_after_s
            for task in self._leased_tasks():
                task.check(now, fence_after_s)
            self._check(now)
            time.sleep(CHECK_INTERVAL_S)

    def _check(self, now: float) -> None:
        """Does the regular checks of a subclass. Must not block."""

    # Heartbeats.

    def _send_heartbeats(self) -> None:
        failures = 0
        while not self._ended.is_set() and not self._deregistering.is_set():
            tasks = self._leased_tasks()
            sent_at = self.now()
            timeout_s = min(max(self._ttl_s / 6, 0.25), HEARTBEAT_TIMEOUT_S)
            try:
                response = self._heartbeat_client.call_once(
                    NODES, "Heartbeat", self._heartbeat(tasks), timeout_s
                )
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.FAILED_PRECONDITION:
                    return self._fail(error.details() or "the control plane refused this worker")
                if error.code() in call_status.DENIED:
                    advice = (
                        "get an invitation with `gridctl node invite`, and start with --join FILE"
                    )
                    return self._fail(
                        f"access is denied: {error.details()}; for a worker, {advice}"
                    )
                failures += 1
                pause_s = backoff_s(min(failures, 8), 0.025, self._interval_s)
            else:
                failures = 0
                self._handle_response(response, tasks, sent_at)
                self._on_heartbeat()
                pause_s = self._interval_s
            self._heartbeat_due.wait(pause_s)
            self._heartbeat_due.clear()

    def _heartbeat(self, tasks: List[LeasedTask]) -> Any:
        cpu, memory = self._usage.measure()
        request = task_pb2.HeartbeatRequest(
            node_id=self.node_id,
            cpu_usage=cpu,
            memory_usage=memory,
            active_tasks=len(tasks),
            boot_nonce=self._nonce,
            generation=self._generation,
            incarnation=self._incarnation,
            held=[types_pb2.Lease(task_id=task.id[0], epoch=task.id[1]) for task in tasks],
            problem="it is draining" if self._draining.is_set() else "",
        )
        if self._incarnation == 0:
            request.node.CopyFrom(self._describe())
        return request

    def _task_types(self) -> Sequence[str]:
        """Returns the types of tasks that it runs. The scheduler gives it no others."""
        raise NotImplementedError

    def _labels(self) -> Dict[str, str]:
        """Returns labels for constraints, in addition to those of the user."""
        return {}

    def _describe(self) -> Any:
        options = self._options
        labels = {**self._labels(), **dict(pair.split("=", 1) for pair in options.label)}
        labels.setdefault("arch", platform.machine())
        labels.setdefault("os", platform.system().lower())
        return types_pb2.Node(
            node_id=self.node_id,
            address=platform.node(),
            cloud_provider=options.cloud_provider,
            region=options.region,
            labels=[types_pb2.Label(key=key, value=value) for key, value in sorted(labels.items())],
            capacity=types_pb2.Resources(
                cpu_milli=(os.cpu_count() or 1) * 1000,
                memory_bytes=self._usage.memory()[0],
                slots=self.slots,
            ),
            version=f"python-{__version__}",
            task_types=self._task_types(),
        )

    def _handle_response(self, response: Any, tasks: List[LeasedTask], sent_at: float) -> None:
        if not response.acknowledged:
            return
        if self._incarnation not in (0, response.incarnation):
            # With the new incarnation, this worker would get the tasks of the other one.
            return self._fail("another worker has registered with the same name")
        self._incarnation = response.incarnation
        if response.lease_ttl_ms:
            self._ttl_s = response.lease_ttl_ms / 1000
        if response.next_heartbeat_ms:
            self._interval_s = min(response.next_heartbeat_ms / 1000, HEARTBEAT_MAX_S)
        for client in (self.client, self._heartbeat_client, self._poll_client):
            client.learn(response.endpoints, response.leader_address)
        revoked, not_renewed, stopping = map(
            _ids, (response.revoked, response.not_renewed, response.stopping)
        )
        for task in tasks:
            if task.id in revoked:
                task.kill("revoked")
            elif task.id not in not_renewed:
                task.renewed_at = max(task.renewed_at, sent_at)
                task.is_confirmed = True
            if task.id in stopping:
                task.stop("cancelled", self.stop_grace_s)

    def _on_heartbeat(self) -> None:
        """Called after each successful heartbeat."""

    def _fail(self, reason: str) -> None:
        self._failure = reason
        self._ended.set()

    def _deregister(self) -> None:
        if not self._incarnation:
            return
        request = task_pb2.DeregisterRequest(node_id=self.node_id, incarnation=self._incarnation)
        try:
            self.client.call(NODES, "Deregister", request, timeout_s=3.0)
        except Exception as error:  # without it, the leases end by themselves
            _log.warning("deregistration failed: %s", error)


def _ids(leases: Any) -> "set[Tuple[str, int]]":
    return {(lease.task_id, lease.epoch) for lease in leases}


class Usage:
    """Measures the use of processors and memory with /proc."""

    def __init__(self) -> None:
        self._last_ticks = (0, 0)
        self.measure()

    def memory(self) -> Tuple[int, int]:
        """Returns the total and the available memory, in bytes."""
        try:
            lines = dict(
                line.split(":", 1) for line in Path("/proc/meminfo").read_text().splitlines()
            )
            total, available = (
                int(lines[name].split()[0]) * 1024 for name in ("MemTotal", "MemAvailable")
            )
            return total, available
        except (OSError, KeyError, ValueError):
            return 0, 0

    def measure(self) -> Tuple[float, float]:
        """Returns the used shares, from 0 to 1: of the processors since the last call, and of the
        memory now."""
        try:
            ticks = [
                int(word) for word in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]
            ]
        except (OSError, ValueError):
            return 0.0, 0.0
        total = sum(ticks)
        idle = ticks[3] + ticks[4]
        busy = (total - idle) - self._last_ticks[0]
        elapsed = total - self._last_ticks[1]
        self._last_ticks = (total - idle, total)
        memory, available = self.memory()
        return (busy / elapsed if elapsed else 0.0), (1.0 - available / memory if memory else 0.0)


def run_until_drained(node: Node) -> int:
    """Runs the worker, and returns its exit status. The first SIGTERM or SIGINT drains it, the
    second one ends it."""
    signals = 0

    def on_signal(_number: int, _frame: Any) -> None:
        nonlocal signals
        signals += 1
        if signals > 1:
            os._exit(1)
        threading.Thread(target=node.drain, daemon=True).start()

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, on_signal)
    return node.run()
