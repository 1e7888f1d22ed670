"""The caller's side of the calls that need the same kind of runner."""

from __future__ import annotations

import contextlib
import functools
import logging
import sys
import threading
import time
from concurrent.futures import InvalidStateError
from typing import Any

from .._common.limits import RUNNER_CHECK_S
from ..errors import NotFound, RaftgridError, Unavailable
from ._arguments import Arguments
from ._blobs import Blobs
from ._fleet import Fleet
from ._future import CallFuture
from ._messages import FAILED, LOG, RETURNED, STDOUT, STOPPED_CALL, Call, Outcome, Printed
from ._pending_calls import Backlog, OpenCalls, Submitted
from ._pickling import load_outcome
from ._store import Store
from ._work_queue import WorkQueue

_WITHDRAWN = Outcome(FAILED, b"", "the call was cancelled before it ran; try: submit it again")
_DETACHED = "the executor was shut down before the call ended; with a name, the call continues"

_log = logging.getLogger("raftgrid.executor")


class Pool:
    """Stores calls and completes their futures. One thread does that while any future is open.

    is_durable: whether calls and outcomes stay in the cluster when their futures are complete.
    """

    def __init__(
        self,
        store: Store,
        blobs: Blobs,
        arguments: Arguments,
        fleet: Fleet,
        max_workers: int,
        is_durable: bool,
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._arguments = arguments
        self._fleet = fleet
        self._max_workers = max_workers
        self._is_durable = is_durable
        self.earlier: dict[str, int] = {}
        """The numbers of the calls that earlier processes have stored, by key."""
        self._wake = threading.Event()

        # The callers share these with the thread. `_changed` is their lock.
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._failure: BaseException | None = None
        self._is_detached = False
        self._is_flushed = True
        """All calls are stored, and have runners."""
        self._backlog = Backlog()
        self._futures: dict[int, CallFuture[Any]] = {}
        """The futures of stored calls, by number."""
        self._unadopted: dict[int, Outcome] = {}
        """Outcomes of earlier calls that have no future yet."""

        self._cancelling = threading.Lock()
        """Held while a caller withdraws calls. Take it before `_changed`."""
        self._work_queue = WorkQueue()
        """The last one that was read. It is replaced only with `_cancelling`."""

        # After `attach`, only the thread changes these.
        self._open = OpenCalls()
        self._held: dict[int, list[str]] = {}
        """The large arguments of open calls, by number."""
        self._next_number = 0
        self._runner_check_due = 0.0
        self._has_stored = False
        self._outputs_shown = 0
        self._output_check_due = 0.0

    def attach(self) -> None:
        """Creates the pool in the cluster, or reads what it has."""
        self._store.create()
        if self._is_durable:
            self._load_earlier_calls()
        self._work_queue = self._store.work_queue()
        self._collect_outcomes()

    def _load_earlier_calls(self) -> None:
        self._unadopted.update(self._store.all_outcomes())
        keys_by_start = {}
        for start, calls in self._store.all_calls():
            keys_by_start[start] = [call.key for call in calls]
            for number, call in enumerate(calls, start):
                if number not in self._unadopted:
                    self._held[number] = call.blob_names()
                    self._arguments.hold(self._held[number])
        for start, keys in sorted(keys_by_start.items()):
            end = start + len(keys)
            # The last process may have ended before it added this batch to the work queue.
            self._store.update(functools.partial(WorkQueue.append, start=start, end=end))
            numbers = range(start, end)
            self.earlier.update(zip(keys, numbers))
            self._open.add(start, (it for it in numbers if it not in self._unadopted))
            self._next_number = end

    def state_of(self, number: int) -> str:
        """Returns "finished", "failed", "waiting" or "running" for an earlier call without a
        future."""
        with self._changed:
            if number in self._unadopted:
                return "finished" if self._unadopted[number].kind == RETURNED else "failed"
            return "waiting" if self._work_queue.is_waiting(number) else "running"

    def adopt(self, number: int) -> CallFuture[Any]:
        """Returns the future of an earlier call. Call it once for each."""
        future = self._new_future()
        with self._changed:
            self._raise_if_failed()
            outcome = self._unadopted.get(number)
            if outcome is None:
                self._register(number, future)
                self._notify_thread()
        if outcome is not None:
            self._complete(future, outcome)
        return future

    def add(self, call: Call) -> CallFuture[Any]:
        """Queues a call that holds its arguments. It waits while many bytes aren't stored yet."""
        future = self._new_future()
        with self._changed:
            # The callback of a future runs on the thread that makes room.
            may_wait = threading.current_thread() is not self._thread
            while may_wait and self._backlog.is_full:
                self._changed.wait()
            self._raise_if_failed()
            self._backlog.add(call, future)
            self._notify_thread()
        return future

    def flush(self) -> None:
        """Waits until all calls are stored and have runners."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_flushed or self._failure)
            self._raise_if_failed()

    def cancel_all(self) -> None:
        with self._changed:
            futures = self._all_futures()
        self._withdraw_for_cancel(futures)
        for future in futures:
            if future.is_withdrawn:
                future.cancel()

    def join(self, detach: bool = False) -> None:
        """Waits for all futures. With `detach`, they fail instead, and their calls continue."""
        with self._changed:
            self._is_detached |= detach
            thread = self._thread
        self._wake.set()
        # The callback of a future runs on that thread.
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def dismiss_runners(self) -> None:
        """Lets the runners end when no call is left."""
        self._fleet.stop_heartbeat()
        if self._failure is None:
            self._fleet.close()

    def cancel_runners(self) -> None:
        self._fleet.stop_heartbeat()
        self._fleet.cancel_jobs(self._store.work_queue().jobs)

    def release_idle_runners(self) -> None:
        """Any thread can call it. A later call starts new ones."""
        store = self._store.copy()
        store.work_queue()
        store.update(lambda work_queue: setattr(work_queue, "is_closed", True))

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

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

    def _all_futures(self) -> list[CallFuture[Any]]:
        return self._backlog.futures() + list(self._futures.values())

    def _new_future(self) -> CallFuture[Any]:
        return CallFuture(self._withdraw_for_cancel, self._stop)

    def _stop(self, future: CallFuture[Any]) -> None:
        with self._cancelling:
            number = future.number
            if number is not None and self._thread is not None:
                store = self._store.copy()
                store.work_queue()
                store.update(lambda queue: queue.stop(number, self._open.batch_of))

    def _register(self, number: int, future: CallFuture[Any]) -> None:
        future.number = number
        self._futures[number] = future

    def _withdraw_for_cancel(self, futures: list[CallFuture[Any]]) -> None:
        """Withdraws the calls that no runner has taken, with one write, and marks their futures."""
        with self._cancelling:
            if self._thread is None:
                return  # it is ending all futures
            stored = {}
            for future in filter(CallFuture.may_wait, futures):
                if future.number is None:
                    future.is_withdrawn = True
                elif self._work_queue.may_wait(future.number):
                    stored[future.number] = future
            if not stored:
                return
            # Without an answer, the calls may still run. So their cancel fails.
            with contextlib.suppress(RaftgridError):
                store = self._store.copy()
                store.work_queue()
                for number in store.update(lambda queue: queue.cancel(stored, self._open.batch_of)):
                    stored[number].is_withdrawn = True
                self._work_queue = store.last_work_queue()

    def _notify_thread(self) -> None:
        """Starts or wakes the thread for a new future. It needs the lock."""
        self._is_flushed = False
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

    def _synchronize(self) -> None:
        """Sends new calls to the cluster, and updates the futures from it."""
        self._store_batch()
        # So the future of each call that is missing after a cancel has its mark.
        with self._cancelling:
            self._work_queue = self._store.work_queue()
            self._mark_running()
        self._show_output_if_due()
        self._collect_outcomes()

    def _turn(self) -> bool:
        """Does one pass of the thread's work. Returns whether the thread must continue."""
        self._synchronize()
        has_checked_runners = self._check_runners_if_due()
        with self._cancelling, self._changed:
            if self._backlog:
                self._wake.set()
                return True
            if has_checked_runners or not self._futures:
                self._is_flushed = True
                self._changed.notify_all()
            may_abandon_futures = self._is_detached and self._is_flushed
            if self._futures and not may_abandon_futures:
                return True
            abandoned = self._retire_thread()
        for future in abandoned:
            future.complete(error=RaftgridError(_DETACHED))
        return False

    def _retire_thread(self) -> list[CallFuture[Any]]:
        """Forgets the thread and all futures, and returns the futures. It needs the lock."""
        futures = self._all_futures()
        self._backlog = Backlog()
        self._futures = {}
        self._thread = None
        return futures

    def _store_batch(self) -> None:
        """Calls that come during the write form the next batch."""
        cancelled: list[Submitted] = []
        try:
            with self._cancelling:
                with self._changed:
                    batch, cancelled = self._backlog.take_batch()
                    for number, (_, future) in enumerate(batch, self._next_number):
                        self._register(number, future)
                    self._changed.notify_all()
                if batch:
                    self._put_calls([call for call, _ in batch])
        finally:
            for call, future in cancelled:
                self._arguments.release(call.blob_names())
                future.complete()

    def _put_calls(self, calls: list[Call]) -> None:
        if not self._has_stored:
            self._has_stored = True
            self._warn_of_earlier_calls()
        start = self._next_number
        self._next_number += len(calls)
        for number, call in enumerate(calls, start):
            self._held[number] = call.blob_names()
        self._store.put_calls(start, calls)
        self._open.add(start, range(start, self._next_number))

    def _warn_of_earlier_calls(self) -> None:
        count = sum(number not in self._futures for number in self._open)
        if count:
            _log.warning(
                "%d open calls of an earlier run come first; if they are obsolete, cancel them in "
                "executor.futures(), and end the running ones with gridctl job cancel",
                count,
            )

    def _show_output_if_due(self) -> None:
        """Shows the output of calls before their futures end, and from time to time."""
        is_announced = self._work_queue.outputs != self._outputs_shown
        may_be_live = bool(self._work_queue.claims) and time.monotonic() >= self._output_check_due
        if is_announced or may_be_live:
            self._outputs_shown = self._work_queue.outputs
            self._output_check_due = time.monotonic() + RUNNER_CHECK_S
            for printed in self._store.take_output():
                _show(printed)

    def _collect_outcomes(self) -> None:
        for first in self._open.ended_in(self._work_queue):
            outcomes, missing = self._outcomes_from(first)
            for number, outcome in enumerate(outcomes or [missing], first):
                self._deliver(number, outcome)
            if outcomes and not self._is_durable:
                self._store.delete_outcomes(first)

    def _outcomes_from(self, first: int) -> tuple[list[Outcome], Outcome]:
        """Returns the stored outcomes of consecutive calls, and the outcome of the first call if
        it has none. A withdrawn call has none."""
        future = self._futures.get(first)
        is_withdrawn = future is not None and future.is_withdrawn
        must_stop = future is not None and future.must_stop
        outcomes = [] if is_withdrawn else self._store.outcomes(first)
        return outcomes, STOPPED_CALL if must_stop else _WITHDRAWN

    def _mark_running(self) -> None:
        """Only the first call of a claim is certain to run. The runner may return the others."""
        for claim in self._work_queue.claims.values():
            future = self._futures.get(claim.span.start)
            if future is not None and future.may_wait():
                future.set_running_or_notify_cancel()

    def _deliver(self, number: int, outcome: Outcome) -> None:
        """Gives an outcome to its future, or keeps it for `adopt`."""
        finished_batch = self._open.remove(number)
        self._arguments.release(self._held.pop(number))
        with self._changed:
            future = self._futures.get(number)
            if future is None and self._is_durable:
                self._unadopted[number] = outcome
        if future is not None:
            self._complete(future, outcome)
            with self._changed:
                del self._futures[number]
        del future  # It would keep its result in memory during the calls below.
        if self._is_durable:
            return
        if isinstance(outcome.piece, str):
            self._blobs.delete(outcome.piece)
        if finished_batch is not None:
            self._store.delete_calls(finished_batch)

    def _complete(self, future: CallFuture[Any], outcome: Outcome) -> None:
        try:
            value, error = load_outcome(outcome, self._blobs.get(outcome.piece))
        except NotFound as missing:
            value = None
            error = missing
        future.complete(value, error)

    def _check_runners_if_due(self) -> bool:
        """Fails the waiting calls if no runner can run them. Returns whether it has checked."""
        if not self._futures or time.monotonic() < self._runner_check_due:
            return False
        reason = self._fleet.check(self._max_workers)
        self._runner_check_due = time.monotonic() + RUNNER_CHECK_S
        if reason is not None:
            self._fail_waiting_calls(Outcome(FAILED, b"", reason))
        return True

    def _fail_waiting_calls(self, outcome: Outcome) -> None:
        def withdraw(work_queue: WorkQueue) -> list[int]:
            numbers = work_queue.withdraw(self._open, self._open.batch_of)
            work_queue.count([outcome.failure()] * len(numbers))
            return numbers

        for number in self._store.update(withdraw):
            self._deliver(number, outcome)

    def _fail(self, error: BaseException) -> None:
        if isinstance(error, Unavailable) and self._is_durable:
            error = Unavailable(
                f"{error}; "
                "the stored results stay, so run the script again when the cluster is back"
            )
        with self._cancelling, self._changed:
            futures = self._retire_thread()
            self._failure = error
            self._changed.notify_all()
        for future in futures:
            # The error may come from a callback of this future.
            with contextlib.suppress(InvalidStateError, RuntimeError):
                future.complete(error=error)


def _show(printed: Printed) -> None:
    if printed.stream == LOG:
        for line in printed.text.splitlines():
            _log.warning("in a call: %s", line)
        return
    file = sys.stdout if printed.stream == STDOUT else sys.stderr
    # A stream that is closed, or that can't encode a letter, must not fail the calls.
    with contextlib.suppress(AttributeError, OSError, ValueError):
        encoding = file.encoding or "utf-8"
        file.write(printed.text.encode(encoding, "replace").decode(encoding))
        file.flush()
