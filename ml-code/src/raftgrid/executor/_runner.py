"""A task that claims the calls of one pool, and stores their outcomes."""

from __future__ import annotations

import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence

from .._client.control_plane import client_from_environment
from .._common.limits import (
    BATCH_BYTES_MAX,
    BATCH_CALLS_MAX,
    CLAIM_MAX_S,
    CLAIM_MIN_S,
    CLAIM_OVERHEAD,
    CRASHES_MAX,
    RUNNER_CHECK_S,
    RUNNER_IDLE_S,
    RUNNER_YIELD_S,
)
from .._common.redaction import TASK_SECRETS
from .._common.services import Service
from .._generated import exit_code, task_pb2
from ..errors import LeaseLost, NotFound, RaftgridError, Unavailable
from ..kv import Keys
from ._blobs import Blobs
from ._downloads import Downloads
from ._heartbeat import Caller
from ._messages import FAILED, STOPPED_CALL, TIMED_OUT, Call, Outcome, Piece, python_version
from ._output import Output
from ._process import Crashed, Process
from ._store import Deleted, Store
from ._work_queue import Claim, Span, WorkQueue

_TASKS = Service(task_pb2, "TaskService")


def main() -> None:
    """Takes the prefixes of the keys and of the blobs, and the caller's version of Python."""
    key_prefix, blob_prefix, version = sys.argv[1:]
    if version != python_version():
        cause = f"the worker has {python_version()}, and the script has {version}"
        print(f"{cause}; try: the same version on both, or Executor(image=...)", file=sys.stderr)
        sys.exit(exit_code.DATA)
    client = client_from_environment(waits=True)
    keys = Keys.for_task(client).without_job()
    keys.prefix = key_prefix
    task = os.environ["RAFTGRID_TASK"]
    epoch = int(os.environ["RAFTGRID_LEASE_EPOCH"])

    def is_node_wanted() -> bool:
        request = task_pb2.ExplainTaskRequest(task_id=task)
        return client.call(_TASKS, "ExplainTask", request).is_node_wanted

    try:
        runner = Runner(Store(keys), Caller(keys), Blobs(client, blob_prefix), task, epoch)
        runner.run(is_node_wanted)
    except Deleted:
        pass
    except _Abandoned:
        print("the script of this executor is gone, so its calls end", file=sys.stderr)


class _Abandoned(Exception):
    """If the script was only frozen, it starts other runners for its calls."""


class _Interrupted(Exception):
    """The running call must end with this outcome."""

    def __init__(self, outcome: Outcome) -> None:
        self.outcome = outcome


class Runner:
    """One attempt of a runner. The cluster refuses its writes when its lease has ended."""

    def __init__(self, store: Store, caller: Caller, blobs: Blobs, task: str, epoch: int) -> None:
        self._store = store
        self._caller = caller
        self._blobs = blobs
        self._task = task
        self._epoch = epoch
        self._process: Process | None = None
        self._batch: tuple[int, list[Call]] = (-1, [])
        self._count = 1
        """Calls of the next claim. It grows while they are short."""
        self._claim_s = CLAIM_MIN_S
        self._crashes: Counter[int] = Counter()
        self._downloads = Downloads(blobs)
        self._output = Output(TASK_SECRETS)
        self._has_new_output = False

    def run(self, is_node_wanted: Callable[[], bool]) -> None:
        """Returns when it has no calls, and its slot is better given back."""
        self._store.work_queue()
        self._store.update(self._take_over)
        idle_since = time.monotonic()
        while True:
            self._check_caller()
            span = self._store.update(self._claim)
            if span is not None:
                self._run(span)
                idle_since = time.monotonic()
                continue
            work_queue = self._store.work_queue()
            if work_queue.waiting:
                continue
            idle_s = time.monotonic() - idle_since
            if work_queue.is_closed or idle_s >= RUNNER_IDLE_S or self._caller.is_gone():
                return
            if idle_s >= RUNNER_YIELD_S and is_node_wanted():
                return
            self._store.wait_for_change(self._store.revision)

    def _check_caller(self) -> None:
        if self._caller.has_left_no_calls():
            self._end_process()
            raise _Abandoned()

    def _take_over(self, work_queue: WorkQueue) -> None:
        """Keeps one call of an earlier attempt. If that call ends the task again, it alone is to
        blame."""
        claim = work_queue.claims.get(self._task)
        if claim is not None and claim.epoch < self._epoch:
            outcomes = self._store.outcomes_of(claim)
            work_queue.note_death(self._task)
            work_queue.count(map(Outcome.failure, outcomes))
            work_queue.claims[self._task] = Claim(claim.span, self._epoch)
            work_queue.release(self._task, claim.span.start + len(outcomes), keep=1)

    def _claim(self, work_queue: WorkQueue) -> Span | None:
        batch = work_queue.first_batch()
        if self._task not in work_queue.claims and batch is not None:
            calls = self._calls(batch)
            # The batch is gone if this work queue is old.
            if calls is not None:
                work_queue.claim(self._task, self._epoch, self._count, batch + len(calls))
        claim = work_queue.claims.get(self._task)
        return claim and claim.span

    def _calls(self, batch: int) -> list[Call] | None:
        if self._batch[0] != batch:
            calls = self._store.calls(batch)
            if calls is None:
                return None
            self._batch = (batch, calls)
        return self._batch[1]

    def _run(self, span: Span) -> None:
        """Runs the calls of a claim for a short time. It then returns those that haven't started,
        so that none waits behind a long one."""
        batch = self._calls(span.batch)
        if batch is None:
            raise Deleted()
        stopped = self._store.last_work_queue().stopped
        if span.start in stopped:
            return self._finish(span.start, [STOPPED_CALL])
        end = min([span.end, *(number for number in stopped if number > span.start)])
        calls = batch[span.start - span.batch : end - span.batch]
        try:
            process = self._process_for(calls[0])
            staged = self._stage(calls, process)
        except NotFound as error:
            return self._finish(span.start, [Outcome(FAILED, b"", str(error))])
        deadline = time.monotonic() + min(self._claim_s, *(call.timeout_s for call in calls))
        process.start(staged, deadline)
        start, outcomes = self._receive(process, span.start, calls[: len(staged)], deadline)
        done = start + len(outcomes) - span.start
        is_quick = time.monotonic() < deadline
        self._count = (
            min(max(self._count, 2 * done), BATCH_CALLS_MAX)
            if is_quick
            else max(done, self._count // 2, 1)
        )
        self._finish(start, outcomes)

    def _receive(
        self, process: Process, start: int, calls: Sequence[Call], deadline: float
    ) -> tuple[int, list[Outcome]]:
        """Returns the outcomes that aren't stored yet, after the number of their first call."""
        outcomes: list[Outcome] = []
        is_late = False
        try:
            for call in calls:
                began = time.monotonic()
                if not is_late and not self._is_ready(process, deadline):
                    # After the deadline, the process starts no further call.
                    self._finish(start, outcomes, keep=1)
                    start += len(outcomes)
                    outcomes = []
                    is_late = True
                    self._attend(process, start, call, began)
                outcome = process.receive()
                if outcome is None:
                    break
                outcomes.append(outcome)
        except Crashed as crash:
            self._process = None
            outcomes += self._after_crash(start + len(outcomes), crash)
        except _Interrupted as interrupted:
            self._end_process()
            outcomes.append(interrupted.outcome)
        return start, outcomes

    @staticmethod
    def _is_ready(process: Process, deadline: float) -> bool:
        """If it returns False, it has looked after the deadline."""
        return process.is_ready(deadline - time.monotonic()) or process.is_ready(0.0)

    def _attend(self, process: Process, number: int, call: Call, began: float) -> None:
        """Forwards the output of a long call until it ends. Raises _Interrupted."""
        while True:
            left_s = began + call.timeout_s - time.monotonic()
            if process.is_ready(min(left_s, RUNNER_CHECK_S)):
                return
            if left_s <= RUNNER_CHECK_S:
                cause = f"the call was stopped after its limit of {call.timeout_s:g} s"
                raise _Interrupted(Outcome(TIMED_OUT, b"", f"{cause}; try: more run_timeout_s"))
            self._store_output()
            self._check_caller()
            if number in self._store.work_queue().stopped:
                raise _Interrupted(STOPPED_CALL)

    def _end_process(self) -> None:
        if self._process is not None:
            self._process.kill()
        self._process = None

    def _store_output(self) -> None:
        if printed := self._output.take():
            self._store.add_output(self._task, printed)
            self._has_new_output = True

    def _after_crash(self, number: int, crash: Crashed) -> list[Outcome]:
        self._store.update(lambda work_queue: self._own(work_queue).note_death(self._task))
        self._crashes[number] += 1
        if self._crashes[number] < CRASHES_MAX:
            return []
        cause = f"the call has ended its process {CRASHES_MAX} times, last with {crash}"
        return [
            Outcome(FAILED, b"", f"{cause}; try: gridctl task logs {self._task}, or more memory")
        ]

    def _finish(self, start: int, outcomes: Sequence[Outcome], keep: int = 0) -> None:
        """Stores the outcomes. It then keeps the next `keep` calls of the claim, or else takes a
        new claim."""
        began = time.monotonic()
        self._store_output()
        has_new_output = self._has_new_output
        self._has_new_output = False
        failures = []
        rows = []
        size = 0
        for index, outcome in enumerate(outcomes, 1):
            rows.append(outcome := self._without_large_piece(outcome))
            failures.append(outcome.failure())
            size += len(outcome.piece) + len(outcome.text)
            if size >= BATCH_BYTES_MAX or index == len(outcomes):
                self._store.put_outcomes(start + index - len(rows), rows)
                rows = []
                size = 0

        def release(work_queue: WorkQueue) -> None:
            self._own(work_queue).release(self._task, start + len(outcomes), keep)
            work_queue.count(failures)
            work_queue.outputs += has_new_output
            self._claim(work_queue)

        # Other runners have changed it, and a read costs less than a write that fails.
        self._store.work_queue()
        self._store.update(release)
        wanted_s = max((time.monotonic() - began) / CLAIM_OVERHEAD, self._claim_s / 2)
        self._claim_s = min(max(wanted_s, CLAIM_MIN_S), CLAIM_MAX_S)

    def _own(self, work_queue: WorkQueue) -> WorkQueue:
        """Returns the work queue if this attempt still has its claim. Raises LeaseLost."""
        claim = work_queue.claims.get(self._task)
        if claim is None or claim.epoch != self._epoch:
            raise LeaseLost("the calls of this runner belong to another one")
        return work_queue

    def _without_large_piece(self, outcome: Outcome) -> Outcome:
        assert isinstance(outcome.piece, bytes)
        try:
            return outcome._replace(piece=self._blobs.put_result(outcome.piece))
        except (LeaseLost, Unavailable):
            raise
        except RaftgridError as error:
            return Outcome(FAILED, b"", f"{error}; try: gridctl artifact ls --usage")

    def _process_for(self, call: Call) -> Process:
        """Returns a process with the call's version of its modules. Raises NotFound."""
        self._downloads.make_room(call.blob_names())
        if self._process is None or not self._add_modules(call, self._process):
            self._end_process()
            self._process = Process(self._output.writers)
            self._add_modules(call, self._process)
        return self._process

    def _add_modules(self, call: Call, process: Process) -> bool:
        return not call.modules or process.add_modules(self._downloads.path(call.modules))

    def _stage(self, calls: Sequence[Call], process: Process) -> list[tuple[Piece, ...]]:
        """Downloads blobs, and replaces their names with paths. It stops before a later call that
        needs a download or another process, because that would delay the earlier ones."""
        staged: list[tuple[Piece, ...]] = []
        for call in calls:
            if staged and not self._downloads.has_all(call.blob_names()):
                break
            if not self._add_modules(call, process):
                break
            staged.append(tuple(map(self._staged_piece, call.pieces)))
        return staged

    def _staged_piece(self, piece: Piece) -> Piece:
        return piece if isinstance(piece, bytes) else str(self._downloads.path(piece))
