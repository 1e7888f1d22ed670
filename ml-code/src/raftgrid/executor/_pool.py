"""The caller's side of the calls that need the same kind of runner."""

from __future__ import annotations

import contextlib
import functools
import logging
import threading
import time
from collections import deque
from concurrent.futures import Future, InvalidStateError
from typing import Any, Deque, Dict, List, Optional, Set, Tuple

from .._common.limits import BATCH_BYTES_MAX, BATCH_CALLS_MAX, RUNNER_CHECK_S, UNSTORED_BYTES_MAX
from ..errors import NotFound, RaftgridError, Unavailable
from ._blobs import Blobs
from ._fleet import Fleet
from ._messages import FAILED, Call, Outcome
from ._pickling import load_outcome
from ._store import Store
from ._work_queue import WorkQueue

_WITHDRAWN = Outcome(FAILED, b"", "the call was cancelled before it ran; try: submit it again")

_log = logging.getLogger("raftgrid.executor")


class Pool:
    """Stores calls and completes their futures. One thread does that while any future is open.

    keeps: whether calls and outcomes stay in the cluster when their futures are complete.
    """

    def __init__(
        self, store: Store, blobs: Blobs, fleet: Fleet, max_workers: int, keeps: bool
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._fleet = fleet
        self._max_workers = max_workers
        self._keeps = keeps
        self.earlier: Dict[str, int] = {}
        """The numbers of the calls that earlier processes have stored, by key."""
        self._changed = threading.Condition()
        self._wake = threading.Event()
        self._thread: Optional[threading.Thread] = None
        self._failure: Optional[BaseException] = None
        self._is_detached = False
        self._unstored: Deque[Tuple[Call, Future[Any]]] = deque()
        self._unstored_bytes = 0
        self._futures: Dict[int, Future[Any]] = {}
        self._unadopted: Dict[int, Outcome] = {}
        """Outcomes of earlier calls that have no future yet."""
        self._cancelled: Set[int] = set()
        self._is_settled = True
        """All calls are stored, and have runners."""
        self._work_queue = WorkQueue()
        # Only the thread uses these.
        self._batch_of: Dict[int, int] = {}
        """Has each stored call until its outcome is read, in ascending order."""
        self._open_in_batch: Dict[int, int] = {}
        self._next_number = 0
        self._check_due = 0.0
        self._has_stored = False

    def attach(self) -> None:
        """Creates the pool in the cluster, or reads what it has."""
        self._store.create()
        calls, outcomes = self._store.load() if self._keeps else ({}, {})
        self._unadopted = {
            number: it for start, row in outcomes.items() for number, it in enumerate(row, start)
        }
        for start, keys in sorted(calls.items()):
            end = start + len(keys)
            self._next_number = end
            # The last process may have ended between its two writes.
            self._store.update(functools.partial(WorkQueue.append, start=start, end=end))
            self.earlier.update(zip(keys, range(start, end)))
            self._batch_of.update(
                (number, start) for number in range(start, end) if number not in self._unadopted
            )
        self._work_queue = self._store.work_queue()
        self._collect()

    def state_of(self, number: int) -> str:
        """Returns "finished", "failed", "waiting" or "running" for an earlier call without a
        future."""
        with self._changed:
            if number in self._unadopted:
                return "failed" if self._unadopted[number].kind == FAILED else "finished"
            return "waiting" if self._work_queue.is_waiting(number) else "running"

    def adopt(self, number: int) -> Future[Any]:
        """Returns the future of an earlier call. Call it once for each."""
        future: Future[Any] = Future()
        with self._changed:
            self._raise_if_failed()
            outcome = self._unadopted.get(number)
            if outcome is None:
                self._register(number, future)
                self._is_settled = False
                self._start()
        if outcome is not None:
            self._complete(future, outcome)
        return future

    def add(self, call: Call) -> Future[Any]:
        """Queues a call. It waits while many bytes aren't stored yet."""
        future: Future[Any] = Future()
        with self._changed:
            # The callback of a future runs on the thread that makes room.
            while (
                self._unstored_bytes > UNSTORED_BYTES_MAX
                and threading.current_thread() is not self._thread
            ):
                self._changed.wait()
            self._raise_if_failed()
            self._unstored.append((call, future))
            self._unstored_bytes += _size(call)
            self._is_settled = False
            self._start()
        return future

    def flush(self) -> None:
        """Waits until all calls are stored and have runners."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_settled or self._failure)
            self._raise_if_failed()

    def cancel_all(self) -> None:
        with self._changed:
            futures = [future for _, future in self._unstored] + list(self._futures.values())
        for future in futures:
            future.cancel()

    def close(self, detach: bool = False) -> None:
        """Waits for all futures. With `detach`, it cancels them instead, and their calls
        continue."""
        with self._changed:
            self._is_detached |= detach
            thread = self._thread
        self._wake.set()
        if thread is not None:
            thread.join()
        if self._failure is None:
            self._fleet.close()

    def cancel_runners(self) -> None:
        self._fleet.cancel_jobs(self._store.work_queue().jobs)

    @property
    def is_unavailable(self) -> bool:
        return isinstance(self._failure, Unavailable)

    def _raise_if_failed(self) -> None:
        if self.is_unavailable:
            raise Unavailable(
                "this executor has lost its cluster; try: a new Executor"
            ) from self._failure
        if self._failure is not None:
            raise self._failure

    def _register(self, number: int, future: Future[Any]) -> None:
        def note_cancel(_: Future[Any]) -> None:
            if future.cancelled():
                with self._changed:
                    self._cancelled.add(number)
                self._wake.set()

        self._futures[number] = future
        future.add_done_callback(note_cancel)

    def _start(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(
                target=self._serve, name="raftgrid-executor", daemon=True
            )
            self._thread.start()
        if not self._wake.is_set():
            self._wake.set()

    # The thread.

    def _serve(self) -> None:
        has_ended = threading.Event()
        threading.Thread(
            target=self._watch, args=(has_ended,), name="raftgrid-work-queue", daemon=True
        ).start()
        try:
            while self._turn():
                self._wake.wait(RUNNER_CHECK_S)
                self._wake.clear()
        except BaseException as error:
            self._fail(error)
        finally:
            has_ended.set()

    def _watch(self, has_ended: threading.Event) -> None:
        revision = 0
        with contextlib.suppress(RaftgridError):  # the other thread meets the same error
            while not has_ended.is_set():
                revision = self._store.wait_for_change(revision)
                self._wake.set()

    def _turn(self) -> bool:
        """Returns False if the thread has nothing left to do."""
        self._store_calls()
        self._work_queue = self._store.work_queue()
        self._withdraw_cancelled()
        self._collect()
        is_checked = self._check_runners()
        with self._changed:
            if not self._unstored and (is_checked or not self._futures):
                self._is_settled = True
                self._changed.notify_all()
            if self._unstored:
                self._wake.set()
            if self._unstored or (self._futures and not (self._is_detached and self._is_settled)):
                return True
            left = self._futures
            self._futures = {}
            self._thread = None
        for future in left.values():
            _cancel(future)
        return False

    def _store_calls(self) -> None:
        """Stores one batch. Calls that come in the meantime form the next one."""
        with self._changed:
            calls: List[Call] = []
            dropped = []
            size = 0
            while self._unstored and len(calls) < BATCH_CALLS_MAX and size < BATCH_BYTES_MAX:
                call, future = self._unstored.popleft()
                size += _size(call)
                if future.cancelled():
                    dropped.append(future)
                else:
                    self._register(self._next_number + len(calls), future)
                    calls.append(call)
            self._unstored_bytes -= size
            self._changed.notify_all()
        for future in dropped:
            _cancel(future)
        if calls:
            if not self._has_stored:
                self._has_stored = True
                self._warn_of_earlier_calls()
            start = self._next_number
            self._next_number = self._next_number + len(calls)
            self._store.put_calls(start, calls)
            self._batch_of.update(dict.fromkeys(range(start, self._next_number), start))
            self._open_in_batch[start] = len(calls)

    def _warn_of_earlier_calls(self) -> None:
        count = sum(number not in self._futures for number in self._batch_of)
        if count:
            _log.warning(
                "%d open calls of an earlier run come first; if they are obsolete, cancel them in "
                "executor.futures(), and end the running ones with gridctl job cancel",
                count,
            )

    def _withdraw_cancelled(self) -> None:
        """A call that a runner has claimed stays in the set, because the runner may return it."""
        with self._changed:
            self._cancelled = {number for number in self._cancelled if number in self._batch_of}
            numbers = set(self._cancelled)
        self._withdraw(numbers, _WITHDRAWN)

    def _withdraw(self, numbers: Set[int], outcome: Outcome) -> None:
        if numbers:
            for number in self._store.update(
                lambda work_queue: work_queue.withdraw(numbers, self._batch_of)
            ):
                self._deliver(number, outcome)
            self._work_queue = self._store.last_work_queue()

    def _collect(self) -> None:
        """Reads the outcomes of the calls that the work queue shows as over, and marks the running
        ones."""
        start = next(iter(self._batch_of), self._work_queue.submitted)
        for end, next_start in [*self._work_queue.open_ranges(), (self._work_queue.submitted, 0)]:
            for first in (
                range(start, end) if end - start < len(self._batch_of) else list(self._batch_of)
            ):
                if start <= first < end and first in self._batch_of:
                    self._collect_from(first)
            start = max(start, next_start)
        for span, _ in self._work_queue.claims.values():
            future = self._futures.get(span.start)
            if future is not None and not future.running() and not future.done():
                if not future.set_running_or_notify_cancel():
                    del self._futures[span.start]

    def _collect_from(self, first: int) -> None:
        outcomes = self._store.outcomes(first)
        for number, outcome in enumerate(outcomes or [_WITHDRAWN], first):
            self._deliver(number, outcome)
        if outcomes and not self._keeps:
            self._store.delete_outcomes(first)

    def _deliver(self, number: int, outcome: Outcome) -> None:
        batch = self._batch_of.pop(number)
        with self._changed:
            future = self._futures.get(number)
            if future is None and self._keeps:
                self._unadopted[number] = outcome
        if future is not None:
            self._complete(future, outcome)
            del self._futures[number]
        if self._keeps:
            return
        if isinstance(outcome.piece, str):
            self._blobs.delete(outcome.piece)
        self._open_in_batch[batch] -= 1
        if not self._open_in_batch[batch]:
            del self._open_in_batch[batch]
            self._store.delete_calls(batch)

    def _complete(self, future: Future[Any], outcome: Outcome) -> None:
        if not future.running() and not future.set_running_or_notify_cancel():
            return
        try:
            value, error = load_outcome(outcome, self._blobs.get(outcome.piece))
        except NotFound as missing:
            value = None
            error = missing
        if error is None:
            future.set_result(value)
        else:
            future.set_exception(error)

    def _check_runners(self) -> bool:
        """Returns False if it wasn't time for that."""
        if not self._futures or time.monotonic() < self._check_due:
            return False
        reason = self._fleet.check(self._max_workers)
        self._check_due = time.monotonic() + RUNNER_CHECK_S
        if reason is not None:
            self._withdraw(set(self._batch_of), Outcome(FAILED, b"", reason))
        return True

    def _fail(self, error: BaseException) -> None:
        if isinstance(error, Unavailable) and self._keeps:
            error = Unavailable(
                f"{error}; "
                "the stored results stay, so run the script again when the cluster is back"
            )
        with self._changed:
            futures = [future for _, future in self._unstored] + list(self._futures.values())
            self._failure = error
            self._thread = None
            self._unstored_bytes = 0
            self._unstored.clear()
            self._futures.clear()
            self._changed.notify_all()
        for future in futures:
            try:
                future.set_exception(error)
            except InvalidStateError:
                _cancel(future)


def _cancel(future: Future[Any]) -> None:
    """Also wakes `concurrent.futures.wait`, which a cancel alone doesn't."""
    if future.cancel():
        future.set_running_or_notify_cancel()
    elif not future.done():
        future.set_exception(
            RaftgridError("the executor was shut down; the call continues in the cluster")
        )


def _size(call: Call) -> int:
    return len(call.key) + sum(map(len, call.pieces))
