"""A job of a cluster, as its owner sees it."""

from __future__ import annotations

import json
import math
import os
import time
import warnings
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tqdm import tqdm

from .._client.control_plane import request_id
from .._common.limits import JOB_POLL_S, RESULT_TIMEOUT_S, WAITING_REASON_EVERY_S
from .._generated import job_pb2, types_pb2
from .._generated.wire_limits import PAGE_ROWS_MAX
from ..errors import JobFailed, Refused
from . import _reports, _submission
from ._connection import JOBS, Connection
from ._job_file import plain
from ._job_status import JobStatus, LogLine, Round, round_of, status_of
from ._logs import JobLog

_ENDED = (types_pb2.COMPLETED, types_pb2.FAILED)


class JobHandle:
    """Follows and changes one job. The job doesn't depend on this object, or on this process.

    Raises:
        NotFound: the job was deleted.
        Refused: the state of the job doesn't allow a change.
        Unavailable: no replica answered in time.
        AccessDenied: the caller may not do this.
    """

    def __init__(self, connection: Connection, name: str) -> None:
        self._connection = connection
        self.name = name

    def __repr__(self) -> str:
        return f"JobHandle({self.name!r})"

    def status(self) -> JobStatus:
        """Reads the job."""
        return status_of(self._connection.job(self.name).job)

    def waits_for(self) -> str:
        """Says why the job makes no progress, or returns "" if it doesn't wait."""
        return _reports.waiting_reason(self._connection, self.name)

    def wait(self, timeout_s: float = math.inf, *, progress: bool = True) -> JobStatus:
        """Waits until the job has completed, with its result and its outputs.

        Args:
            timeout_s: after this time, it raises TimeoutError. The job continues.
            progress: whether to show a bar on standard error, with the metrics or what the job
                waits for.

        Raises:
            JobFailed: it has failed, was cancelled, or is paused and has no tasks left.
        """
        deadline = time.monotonic() + timeout_s
        first = self.status()
        unit = "round" if first.type == "train" else "task"
        with tqdm(
            desc=self.name,
            total=first.total or 1,
            initial=first.done,
            unit=unit,
            disable=not progress,
        ) as bar:
            reason_due = time.monotonic() + WAITING_REASON_EVERY_S
            for job in self._poll():
                status = status_of(job)
                if status.done != bar.n:
                    reason_due = time.monotonic() + WAITING_REASON_EVERY_S
                    bar.set_postfix(status.metrics, refresh=False)
                    bar.update(status.done - bar.n)
                elif progress and time.monotonic() > reason_due:
                    reason_due = time.monotonic() + WAITING_REASON_EVERY_S
                    bar.set_postfix_str(self.waits_for())
                if time.monotonic() > deadline and not status.has_ended:
                    raise TimeoutError(f"job {self.name} is {status.phase} after {timeout_s:g} s")
            if status.phase != "completed":
                cause = status.reason or "no reason is recorded"
                raise JobFailed(
                    f"job {self.name} has the phase {status.phase}: {cause}; try: job.logs()"
                )
            if not status.total:
                bar.set_postfix_str("", refresh=False)
                bar.update()
        if job.mismatches:
            warnings.warn(f"job {self.name} is not reproducible; try: job.audit()", stacklevel=2)
        if status.reason:
            warnings.warn(
                f"job {self.name}: {status.reason}; the model is final; try: job.logs()",
                stacklevel=2,
            )
        return status

    def _poll(self) -> Iterator[job_pb2.Job]:
        """Yields the job until it can't change by itself. Trainers report a result after the last
        round."""
        result_due = math.inf
        while True:
            response = self._connection.job(self.name)
            yield response.job
            status = status_of(response.job)
            is_idle = all(task.status in _ENDED for task in response.tasks)
            if status.phase == "completed":
                result_due = min(result_due, time.monotonic() + RESULT_TIMEOUT_S)
                if is_idle or time.monotonic() > result_due:
                    return
            elif status.has_ended or (status.phase == "paused" and is_idle):
                return
            time.sleep(JOB_POLL_S)

    def rounds(self, *, follow: bool = False) -> Iterator[Round]:
        """Yields the committed rounds with their metrics, oldest first. With `follow`, it continues
        until the job ends. The cluster keeps the newest 4,096 rounds, and only some of the older
        ones."""
        request = job_pb2.JobCurvesRequest(job_id=self.name, limit=PAGE_ROWS_MAX)
        for job in self._poll():
            while request.from_round < job.rounds_committed:
                page = self._connection.call(JOBS, "Curves", request).rounds
                if not page:
                    break
                yield from map(round_of, page)
                request.from_round = page[-1].round + 1
            if not follow:
                return

    def logs(self, *, follow: bool = False) -> Iterator[LogLine]:
        """Yields the output of the newest attempt of each task. With `follow`, it continues until
        the job ends."""
        return JobLog(self._connection, self.name, follow).lines()

    def results(self) -> list[dict[str, Any]]:
        """Returns each element of a sweep or array, with its `parameters`, `status` and
        `results`."""
        return _reports.element_results(self._connection, self.name)

    def audit(self) -> dict[str, Any]:
        """Returns a replica's audit of a training, with fields such as `accepted`, `lost` and
        `reproducible`. Raises Refused if the audit fails.

        `gridctl job audit` trusts no replica: it also reads and verifies the whole ledger itself.
        """
        return _reports.audit(self._connection, self.name)

    def cancel(self) -> None:
        """Ends the job and its tasks."""
        self._connection.call(
            JOBS, "Cancel", job_pb2.CancelJobRequest(job_id=self.name, request_id=request_id())
        )

    def stop(self) -> None:
        """Completes a training now, with its newest model."""
        self._connection.call(
            JOBS, "Stop", job_pb2.StopJobRequest(job_id=self.name, request_id=request_id())
        )

    def scale(self, trainers: int) -> None:
        """Sets the number of trainers of an elastic job, or of one with `job.rounds()`. Raises
        Refused for other jobs, and for more trainers than shards."""
        request = job_pb2.ScaleJobRequest(
            job_id=self.name, request_id=request_id(), trainers=trainers
        )
        self._connection.call(JOBS, "Scale", request)

    def delete(self) -> None:
        """Deletes a job that has ended, with its logs and models. Artifacts with a name stay."""
        self._connection.call(
            JOBS, "Remove", job_pb2.RemoveJobRequest(job_id=self.name, request_id=request_id())
        )

    def resume(
        self,
        *,
        rounds: int | None = None,
        from_round: int | None = None,
        folder: str | os.PathLike[str] | None = None,
        args: Sequence[str] = (),
    ) -> JobHandle:
        """Continues a paused job, a training that has ended, or a pipeline at its failed steps.

        Args:
            rounds: of the training, with those that it has trained.
            from_round: a kept round. The job returns to it, and discards the later ones.
            folder: corrected code, which replaces that of the job.
            args: new arguments of the script.
        """
        if from_round is not None and from_round < 1:
            raise Refused("from_round must be at least 1; try: a new job")
        job = self._await_old_tasks()
        spec = job.spec
        is_over = spec.HasField("train") and job.phase == job_pb2.JOB_COMPLETED and not from_round
        if is_over and (rounds or spec.train.rounds) <= job.rounds_committed:
            cause = f"job {self.name} has trained {job.rounds_committed} rounds"
            raise Refused(f"{cause}; try: more `rounds`, which counts these too")
        changes = job_pb2.JobChanges(rounds=rounds, from_round=from_round)
        data = json.loads(spec.task_data or "{}")
        if folder is not None:
            names = filter(None, [data.get("script"), spec.task.requirements_file])
            needed = [Path(folder, name) for name in names]
            _submission.upload_folder(self._connection, spec, Path(folder), needed)
            changes.task.CopyFrom(spec.task)
        if args:
            data["argv" if spec.type == "command" else "args"] = list(map(str, args))
            changes.task_data = json.dumps(data).encode()
        request = job_pb2.ResumeJobRequest(
            job_id=self.name, request_id=request_id(), changes=changes
        )
        self._connection.call(JOBS, "Resume", request)
        return self

    def _await_old_tasks(self) -> job_pb2.Job:
        """Returns the job. If it has ended, it first waits until its tasks have, too."""
        while True:
            response = self._connection.job(self.name)
            status = status_of(response.job)
            is_halted = status.phase == "paused" and response.HasField("checkpoints")
            is_idle = all(task.status in _ENDED for task in response.tasks)
            if is_idle or not (status.has_ended or is_halted):
                return response.job
            time.sleep(JOB_POLL_S)

    def branch(
        self,
        name: str,
        *,
        from_round: int | None = None,
        rounds: int | None = None,
        config: Mapping[str, Any] | None = None,
        args: Sequence[str] | None = None,
    ) -> JobHandle:
        """Starts another training at a kept round of this one, with the same code and all its
        states.

        Args:
            name: of the new job.
            from_round: one of `status().kept_rounds`. The default is the newest.
            rounds: of the new job, with those that it takes over. The default is that of this job.
            config: replaces these keys of `job.config`.
            args: new arguments of the script.
        """
        spec = self._connection.job(self.name).job.spec
        if not spec.HasField("train"):
            raise Refused(
                f"job {self.name} has type {spec.type}; only a training has rounds to branch from"
            )
        data = json.loads(spec.task_data)
        if config is not None:
            data["config"] = {**(data.get("config") or {}), **plain(config, "config")}
        if args is not None:
            data["args"] = list(map(str, args))
        spec.name = name
        spec.task_data = json.dumps(data).encode()
        spec.train.origin = self.name if from_round is None else f"{self.name}@{from_round}"
        if rounds is not None:
            spec.train.rounds = rounds
        # These were about the start of this job.
        spec.task.ClearField("depends_on")
        spec.task.ClearField("deadline_unix_ms")
        _submission.send(self._connection, spec)
        return JobHandle(self._connection, name)
