"""What a client reads about a job."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from .._generated import job_pb2
from .._generated.wire_limits import ROUNDS_MAX


@dataclass(frozen=True)
class JobStatus:
    """A job at one moment."""

    name: str
    type: str
    phase: str
    """waiting, init, running, paused, storing, completed, failed, cancelled or rejected."""
    reason: str
    """Why it has failed or is paused."""
    done: int
    """Committed rounds of a training, or ended elements of an array or sweep. 0 for other jobs."""
    total: int
    """All of these rounds or elements."""
    metrics: dict[str, Any]
    """The metrics of the newest round."""
    result: Any
    """What the script has passed to `job.result`, or None."""
    model_sha256: str
    """The hash of the newest model, in hexadecimal digits, or ""."""
    kept_rounds: tuple[int, ...]
    """The rounds at which `branch` and `resume` can begin."""
    created_at: datetime
    finished_at: datetime | None

    @property
    def has_ended(self) -> bool:
        return self.phase in ("completed", "failed", "cancelled", "rejected")


class Round(NamedTuple):
    """A committed round of a training."""

    number: int
    """From 1."""
    metrics: dict[str, float]
    """The weighted means of what its trainers have reported."""
    committed_at: datetime


class LogLine(NamedTuple):
    """A line that a task has printed, without its line break."""

    task: str
    text: str

    def __str__(self) -> str:
        return f"{self.task} | {self.text}"


def status_of(job: job_pb2.Job) -> JobStatus:
    return JobStatus(
        name=job.job_id,
        type="executor" if job.HasField("calls") else job.spec.type,
        phase=job.status,
        reason=job.reason,
        done=job.rounds_committed or job.elements.completed + job.elements.failed,
        total=0
        if job.spec.train.rounds == ROUNDS_MAX
        else job.spec.train.rounds or job.elements.count,
        metrics=json.loads(job.metrics_json or "{}"),
        result=json.loads(job.result_json or "null"),
        model_sha256=job.model_digest.hex(),
        kept_rounds=tuple(job.kept_rounds),
        created_at=_time(job.created_at_ms),
        finished_at=_time(job.finished_at_ms) if job.finished_at_ms else None,
    )


def round_of(summary: job_pb2.RoundSummary) -> Round:
    return Round(
        summary.round + 1, json.loads(summary.metrics_json or "{}"), _time(summary.committed_at_ms)
    )


def _time(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, UTC)
