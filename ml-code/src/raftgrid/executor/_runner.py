"""A task that claims the calls of one pool, and stores their outcomes."""

from __future__ import annotations

import os
import re
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Dict, List, Optional, Sequence, Tuple

from .._client.control_plane import client_from_environment
from .._common.limits import (
    BATCH_BYTES_MAX,
    BATCH_CALLS_MAX,
    BLOB_CACHE_BYTES_MAX,
    CLAIM_MAX_S,
    CLAIM_MIN_S,
    CLAIM_OVERHEAD,
    CRASHES_MAX,
    RUNNER_IDLE_S,
)
from .._generated import exit_code
from ..errors import LeaseLost, NotFound, RaftgridError, Unavailable
from ..kv import Keys
from ._blobs import Blobs
from ._messages import FAILED, Call, Outcome, Piece
from ._process import Crashed, Process
from ._store import Deleted, Store
from ._work_queue import Claim, Span, WorkQueue


def python_version() -> str:
    """Pickled code runs only with the same version."""
    return f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor}"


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
    attempt = os.environ["RAFTGRID_TASK"], int(os.environ["RAFTGRID_LEASE_EPOCH"])
    try:
        Runner(Store(keys), Blobs(client, blob_prefix), *attempt).run()
    except Deleted:
        pass


class Runner:
    """One attempt of a runner. The cluster refuses its writes when its lease has ended."""

    def __init__(self, store: Store, blobs: Blobs, task: str, epoch: int) -> None:
        self._store = store
        self._blobs = blobs
        self._task = task
        self._epoch = epoch
        self._process: Optional[Process] = None
        self._batch: Tuple[int, List[Call]] = (-1, [])
        self._count = 1
        """Calls of the next claim. It grows while they are short."""
        self._claim_s = CLAIM_MIN_S
        self._crashes: Counter[int] = Counter()
        self._folder = Path(tempfile.mkdtemp())
        self._file_sizes: Dict[str, int] = {}
        """The blobs in the folder. The one that was used last comes last."""

    def run(self) -> None:
        """Returns when no calls have come for some time."""
        self._store.work_queue()
        self._store.update(self._take_over)
        idle_until = 0.0
        while True:
            span = self._store.update(self._claim)
            if span is not None:
                self._run(span)
                idle_until = time.monotonic() + RUNNER_IDLE_S
                continue
            work_queue = self._store.work_queue()
            if work_queue.waiting:
                continue
            if work_queue.is_closed or time.monotonic() >= idle_until:
                return
            self._store.wait_for_change(self._store.revision)

    def _take_over(self, work_queue: WorkQueue) -> None:
        """Keeps one call of an earlier attempt. If that call ends the task again, it alone is to
        blame."""
        claim = work_queue.claims.get(self._task)
        if claim is not None and claim.epoch < self._epoch:
            work_queue.note_death(self._task)
            work_queue.claims[self._task] = Claim(claim.span, self._epoch)
            work_queue.release(self._task, self._store.first_open(claim), keep=1)

    def _claim(self, work_queue: WorkQueue) -> Optional[Span]:
        batch = work_queue.first_batch()
        if self._task not in work_queue.claims and batch is not None:
            calls = self._calls(batch)
            # The batch is gone if this work queue is old.
            if calls is not None:
                work_queue.claim(self._task, self._epoch, self._count, batch + len(calls))
        claim = work_queue.claims.get(self._task)
        return claim and claim.span

    def _calls(self, batch: int) -> Optional[List[Call]]:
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
        try:
            calls = self._stage(batch[span.start - span.batch : span.end - span.batch])
        except NotFound as error:
            return self._finish(span.start, [Outcome(FAILED, b"", str(error))])
        process = self._process or Process()
        self._process = process
        deadline = time.monotonic() + self._claim_s
        process.start(calls, deadline)
        outcomes: List[Outcome] = []
        start = span.start
        is_late = False
        try:
            for _ in calls:
                if not is_late and not self._has_message(process, deadline):
                    # After the deadline, the process starts no further call.
                    self._finish(start, outcomes, keep=1)
                    start = start + len(outcomes)
                    outcomes = []
                    is_late = True
                outcome = process.receive()
                if outcome is None:
                    break
                outcomes.append(outcome)
        except Crashed as crash:
            self._process = None
            outcomes += self._after_crash(start + len(outcomes), crash)
        done = start + len(outcomes) - span.start
        is_quick = time.monotonic() < deadline
        self._count = (
            min(max(self._count, 2 * done), BATCH_CALLS_MAX)
            if is_quick
            else max(done, self._count // 2, 1)
        )
        self._finish(start, outcomes)

    @staticmethod
    def _has_message(process: Process, deadline: float) -> bool:
        """If it returns False, it has looked after the deadline."""
        return process.has_message(deadline - time.monotonic()) or process.has_message(0.0)

    def _after_crash(self, number: int, crash: Crashed) -> List[Outcome]:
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
        rows = []
        size = 0
        for index, outcome in enumerate(outcomes, 1):
            rows.append(outcome := self._without_large_piece(outcome))
            size += len(outcome.piece) + len(outcome.text)
            if size >= BATCH_BYTES_MAX or index == len(outcomes):
                self._store.put_outcomes(start + index - len(rows), rows)
                rows = []
                size = 0

        def release(work_queue: WorkQueue) -> None:
            self._own(work_queue).release(self._task, start + len(outcomes), keep)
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
            return Outcome(outcome.kind, self._blobs.put_result(outcome.piece), outcome.text)
        except (LeaseLost, Unavailable):
            raise
        except RaftgridError as error:
            return Outcome(FAILED, b"", f"{error}; try: gridctl artifact ls --usage")

    def _stage(self, calls: Sequence[Call]) -> List[Tuple[Piece, ...]]:
        """Downloads blobs, and replaces their names with paths. It stops before a later call that
        needs a download, because that would delay the earlier ones."""
        staged: List[Tuple[Piece, ...]] = []
        for call in calls:
            names = [piece for piece in call.pieces if isinstance(piece, str)]
            if staged and not all(name in self._file_sizes for name in names):
                break
            if not staged:
                self._evict(names)
            for name in names:
                self._file_sizes[name] = self._file_sizes.pop(name, 0) or self._download(name)
            staged.append(
                tuple(it if isinstance(it, bytes) else str(self._folder / it) for it in call.pieces)
            )
        return staged

    def _download(self, name: str) -> int:
        if not re.fullmatch(r"[\w-]+", name):
            raise NotFound(f"the call names the invalid argument {name!r}; try: submit it again")
        with open(self._folder / name, "wb") as file:
            self._blobs.get_into(name, file)
            return file.tell()

    def _evict(self, needed: Sequence[str]) -> None:
        size = sum(self._file_sizes.values())
        for name in list(self._file_sizes):
            if size > BLOB_CACHE_BYTES_MAX and name not in needed:
                size -= self._file_sizes.pop(name)
                (self._folder / name).unlink()
