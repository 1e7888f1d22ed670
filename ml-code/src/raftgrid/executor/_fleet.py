"""Starts the runners of a pool, and cleans up after those that have failed."""

from __future__ import annotations

import logging
import os
import secrets
import time
from pathlib import Path

from .._client.control_plane import request_id
from .._common.limits import UNFIT_NODES_MAX, WAITING_NOTICE_S
from .._generated import job_pb2, task_pb2, types_pb2
from .._generated.wire_limits import EXECUTOR_LABEL, PAGE_ROWS_MAX
from ..client import _submission
from ..client._connection import JOBS, TASKS, Connection
from ..client._job_file import read_dict
from ..errors import NotFound, Refused
from ._folder import Folders
from ._heartbeat import Heartbeat
from ._messages import FAILED, Outcome
from ._spec import PoolSpec
from ._store import Store
from ._work_queue import Claim, WorkQueue

_PLACED = (types_pb2.ASSIGNED, types_pb2.RUNNING)
_CODE = f"from {__package__}._runner import main; main()"
_NESTED = (
    "; this executor runs inside a task, which keeps its own slot, "
    "so try: a lower max_workers for the outer one"
)

_log = logging.getLogger("raftgrid.executor")


class Fleet:
    """The runners of one pool. They are the elements of arrays."""

    def __init__(
        self,
        connection: Connection,
        store: Store,
        name: str,
        spec: PoolSpec,
        folders: Folders,
        blob_prefix: str,
        heartbeat: Heartbeat,
    ) -> None:
        self._connection = connection
        self._store = store
        self._name = name
        self._spec = spec
        self._folder_copy = folders.find(spec.files)
        self._folders = folders
        self._heartbeat = heartbeat
        self._blob_prefix = blob_prefix
        self._own_jobs: set[str] = set()
        self._seen_failures: set[str] = set()
        self._unfit: dict[str, str] = {}
        """Why a runner has failed on a node, by node."""
        self._waiting_since: float | None = None
        """Since when runners wait for nodes, while none has one."""
        self._has_warned = False

    def check(self, max_workers: int) -> str | None:
        """Starts the runners that are missing. Returns the reason if no runner can run the waiting
        calls."""
        self._heartbeat.keep_beating()
        names = self._store.last_work_queue().jobs
        jobs = [job for job in map(self._job, names) if job is not None]
        own = [it.job for it in jobs if it.job.job_id in self._own_jobs]
        for job in own:
            if job.elements.failed:
                self._note_failures(job.job_id)
        self._recover_claims(jobs)
        live = {it.job.job_id: it for it in jobs if not it.job.finished_at_ms}
        self._own_jobs &= set(live)
        self._store.update(lambda work_queue: setattr(work_queue, "jobs", [*live] or names[-1:]))
        if any(job.phase == job_pb2.JOB_CANCELLED for job in own):
            self._unfit.clear()
            return "a user has cancelled the job of the runners"
        return self._scale(live, max_workers)

    def _recover_claims(self, jobs: list[job_pb2.GetJobResponse]) -> None:
        placed = {task.task_id for job in jobs for task in job.tasks if task.status in _PLACED}
        for task_id, claim in self._store.last_work_queue().claims.items():
            if task_id not in placed:
                self._recover(task_id, claim)

    def _scale(self, live: dict[str, job_pb2.GetJobResponse], max_workers: int) -> str | None:
        """Adds runners, unless they have failed on too many nodes or on all that fit."""
        waiting = sum(it.job.elements.waiting for it in live.values())
        running = sum(it.job.elements.running for it in live.values())
        if waiting and not running:
            answers = [self._explain(it.tasks[0]) for it in live.values() if it.tasks]
            fit_nowhere = bool(answers) and all(answer.never for answer in answers)
            is_hopeless = fit_nowhere and bool(self._unfit)
            if answers and not is_hopeless:
                self._warn_of_waiting(answers[0])
        else:
            self._waiting_since = None
            self._has_warned = False
            is_hopeless = len(self._unfit) >= UNFIT_NODES_MAX
        if not is_hopeless:
            return self._start_missing(waiting + running, max_workers)
        if running:
            return None
        self.cancel_jobs(list(live))
        node, reason = self._unfit.popitem()
        self._unfit.clear()
        return f"no worker can run the call: on node {node}, {reason}"

    def _start_missing(self, existing: int, max_workers: int) -> str | None:
        work_queue = self._store.work_queue()
        missing = min(max_workers, work_queue.open_count()) - existing
        if not work_queue.waiting or missing <= 0:
            return None
        try:
            self._start(missing)
        except Refused as error:
            # Runners of an earlier run still have its files, and take the calls.
            return None if existing else f"failed to start runners: {error}"
        return None

    def close(self) -> None:
        """Lets the runners end when no call is left, and cancels those that still wait for a
        node."""
        self._store.work_queue()
        self._store.update(lambda work_queue: setattr(work_queue, "is_closed", True))
        work_queue = self._store.last_work_queue()
        if not work_queue.open_count():
            jobs = {name: self._job(name) for name in work_queue.jobs}
            self.cancel_jobs([name for name, job in jobs.items() if job and _only_waits(job.job)])

    def cancel_jobs(self, names: list[str]) -> None:
        for name in names:
            try:
                self._connection.call(
                    JOBS, "Cancel", job_pb2.CancelJobRequest(job_id=name, request_id=request_id())
                )
            except (NotFound, Refused):
                pass  # it has ended
        self._own_jobs -= set(names)

    def _job(self, name: str) -> job_pb2.GetJobResponse | None:
        try:
            return self._connection.job(name)
        except NotFound:
            return None

    def _start(self, count: int) -> None:
        name = f"{self._name}.{secrets.token_hex(4)}"
        task = dict(self._spec.task)
        task["require"] = [*task.get("require", []), *(f"node!={node}" for node in self._unfit)]
        task["labels"] = {**task.get("labels", {}), EXECUTOR_LABEL: self._name}
        arguments = [self._store.prefix, self._blob_prefix, self._spec.python]
        python = dict(code=_CODE, args=arguments)
        job = dict(name=name, type="python", python=python, task=task, array={"count": count})
        folder, _ = self._spec.paths()
        spec = read_dict(self._connection, {**job, "folder": Path(folder)} if folder else job).spec
        if folder:
            _submission.upload_bundle(self._connection, spec, self._bundle())
        self._store.update(lambda work_queue: work_queue.jobs.append(name))
        _submission.send(self._connection, spec)
        self._own_jobs.add(name)

    def _bundle(self) -> bytes:
        """Raises Refused if the files are those of an earlier run, and gone."""
        copy = self._folder_copy or self._folders.copy_of(*self._spec.paths())
        if copy.digest != self._spec.files:
            folder, _ = self._spec.paths()
            raise Refused(f"the files of {folder} have changed; try: submit the call again")
        return copy.tar

    def stop_heartbeat(self) -> None:
        self._heartbeat.stop()

    def _note_failures(self, job: str) -> None:
        """A runner that has failed without a claim has failed because of its node."""
        request = task_pb2.ListTasksRequest(
            job_id=job, status_filter=types_pb2.FAILED, limit=PAGE_ROWS_MAX
        )
        tasks = self._connection.call(TASKS, "ListTasks", request).tasks
        claims = self._store.work_queue().claims
        for task in tasks:
            if task.task_id not in self._seen_failures and task.task_id not in claims:
                self._unfit[task.assigned_node_id or task.task_id] = task.failure_reason
            self._seen_failures.add(task.task_id)

    def _recover(self, task_id: str, claim: Claim) -> None:
        """Ends the claim of an attempt that has ended, unless its task is about to continue it."""
        task = self._connection.call(
            TASKS, "GetTask", task_pb2.GetTaskRequest(task_id=task_id)
        ).task
        if task.status in _PLACED or task.phase == types_pb2.PHASE_BACKOFF:
            return
        if self._store.work_queue().claims.get(task_id) != claim:
            return
        outcomes = self._store.outcomes_of(claim)
        number = claim.span.start + len(outcomes)
        if task.status == types_pb2.FAILED:
            self._seen_failures.add(task_id)
            if number + 1 == claim.span.end:
                text = (
                    f"the call's runner has failed: {task.failure_reason}; "
                    f"try: gridctl task describe {task_id}"
                )
                outcomes.append(Outcome(FAILED, b"", text))
                self._store.put_outcomes(number, outcomes[-1:])

        def release(work_queue: WorkQueue) -> None:
            if work_queue.claims.get(task_id) == claim:
                work_queue.note_death(task_id)
                work_queue.count(map(Outcome.failure, outcomes))
                work_queue.release(task_id, claim.span.start + len(outcomes))

        self._store.update(release)

    def _explain(self, task: types_pb2.Task) -> task_pb2.ExplainTaskResponse:
        request = task_pb2.ExplainTaskRequest(task_id=task.task_id)
        return self._connection.call(TASKS, "ExplainTask", request)

    def _warn_of_waiting(self, why: task_pb2.ExplainTaskResponse) -> None:
        """Warns once for each time in which no runner has a node."""
        self._waiting_since = self._waiting_since or time.monotonic()
        has_waited_long = time.monotonic() - self._waiting_since >= WAITING_NOTICE_S
        if self._has_warned or not (why.never or has_waited_long):
            return
        self._has_warned = True
        _log.warning(
            "the calls wait for %s: %s%s",
            "another node" if why.never else "a free node",
            "; ".join([why.summary, *why.reasons]),
            _NESTED if "RAFTGRID_TASK" in os.environ and not why.never else "",
        )


def _only_waits(job: job_pb2.Job) -> bool:
    return bool(job.elements.waiting) and not job.elements.running
