"""An attempt of a task that `raftgrid.serve` runs as a call of a Python function."""

from __future__ import annotations

import json
import threading
from typing import Any, Callable, List, Optional

from .._generated import exit_code, task_pb2, types_pb2
from .._generated.wire_limits import REASON_BYTES_MAX, RESULT_BYTES_MAX
from ._node import LeasedTask

EXIT_FUNCTION = 1
"""Exit code of a call that raised an exception."""
REPORT_START_AFTER_S = 0.02
"""Shorter calls report only their result, not their start."""


class Call(LeasedTask):
    """One call. It is "waiting", "running" or "over". One thread runs it, and any thread can stop
    it."""

    def __init__(self, server: Any, task: Any, requested_at: float) -> None:
        self.task = task
        self.id = (task.task_id, task.lease_epoch)
        self.renewed_at = requested_at
        self.stopping = threading.Event()
        self._server = server
        self._lock = threading.Lock()
        self._state = "waiting"
        self._started_at = 0.0
        self._has_reported_start = False
        self._stop_reason: Optional[str] = None
        self._kill_at: Optional[float] = None

    @property
    def is_over(self) -> bool:
        return self._state == "over"

    # Called by threads of the worker.

    def stop(self, reason: str, grace_s: float) -> None:
        """Returns a waiting call to the queue. Sets `stopping` of a running one."""
        with self._lock:
            if self._stop_reason is not None or self._state == "over":
                return
            self._stop_reason = reason
            if self._state == "running":
                self._kill_at = self._server.now() + grace_s
                self.stopping.set()
                return
            self._state = "over"
        self._server.report(self, self._stopped())

    def kill(self, reason: str) -> None:
        """Ends the process of the server if the call runs, because Python can't kill a function."""
        with self._lock:
            is_lease_lost = reason in ("fenced", "revoked")
            if self._state == "running":
                self._server.exit_process(self, reason, None if is_lease_lost else self._stopped())
            if self._state == "waiting" or is_lease_lost:
                self._state = "over"
        if is_lease_lost:
            self._server.remove(self)

    def check(self, now: float, fence_after_s: float) -> None:
        with self._lock:
            if self._state == "over":
                return
            ran_s = now - self._started_at if self._state == "running" else 0.0
            timeout_s = self.task.spec.run_timeout_ms / 1000
            reports_start = not self._has_reported_start and ran_s > REPORT_START_AFTER_S
            self._has_reported_start |= reports_start
            if timeout_s and ran_s > timeout_s and self._stop_reason is None:
                self._stop_reason = "timed out"
                self._kill_at = now + self._server.stop_grace_s
                self.stopping.set()
        # Without a heartbeat, the call doesn't run yet, and `renewed_at` is the start of a poll
        # that may have waited long.
        if self.is_confirmed and now >= self.renewed_at + fence_after_s:
            self.kill("fenced")
        elif self._kill_at is not None and now >= self._kill_at:
            self.kill(self._stop_reason or "stopped")
        elif reports_start:
            self._server.report_start(self)

    # Runs on the thread of the server.

    def run(self, function: Callable[[Any], Any]) -> None:
        """Calls the function and reports its result, unless the call is over."""
        with self._lock:
            if self._state != "waiting":
                return
            now = self._server.now()
            # The process may have been suspended, and `check` hasn't run since.
            is_fenced = now >= self.renewed_at + self._server.fence_after_s
            self._state = "over" if is_fenced else "running"
            self._started_at = now
        if is_fenced:
            self._server.remove(self)
            return
        report = self._call(function)
        with self._lock:
            if self._state != "running":
                return
            self._state = "over"
            if self._stop_reason in ("cancelled", "timed out"):
                report = self._stopped()
        self._server.report(self, report)

    def _call(self, function: Callable[[Any], Any]) -> Any:
        try:
            data = json.loads(self.task.task_data) if self.task.task_data else None
        except (ValueError, RecursionError) as error:
            return self._failed(exit_code.DATA, f"task_data is not JSON: {error}")
        try:
            result = function(data)
        except BaseException as error:  # also SystemExit, which must not end the server
            return self._failed(EXIT_FUNCTION, self._server.describe_exception(self, error))
        try:
            text = json.dumps(result, separators=(",", ":"), allow_nan=False)
        except (TypeError, ValueError, RecursionError) as error:
            return self._failed(exit_code.DATA, f"the result is not JSON: {error}")
        if len(text.encode()) > RESULT_BYTES_MAX:
            return self._failed(
                exit_code.DATA, f"the result has {len(text)} bytes, the limit is {RESULT_BYTES_MAX}"
            )
        report = self._report()
        report.final_status = types_pb2.COMPLETED
        report.result_data = text
        return report

    def unknown_function(self, known: List[str]) -> Any:
        """Returns the report of a task whose type has no function."""
        return self._failed(
            exit_code.DATA,
            f"no function {self.task.task_type!r} is served here, only {', '.join(known)}",
        )

    def _stopped(self) -> Any:
        if self._stop_reason == "cancelled":
            return self._failed(exit_code.CANCELLED, "cancelled")
        if self._stop_reason == "timed out":
            return self._failed(
                exit_code.TIMED_OUT,
                f"ran longer than run_timeout_ms = {self.task.spec.run_timeout_ms}",
            )
        return self._failed(exit_code.TRY_AGAIN, self._stop_reason or "stopped")

    def _failed(self, code: int, reason: str) -> Any:
        report = self._report()
        report.final_status = types_pb2.FAILED
        report.exit_code = code
        report.reason = one_line(reason)
        return report

    def _report(self) -> Any:
        return task_pb2.ReportTaskResultRequest(
            task_id=self.task.task_id, lease_epoch=self.task.lease_epoch
        )


def one_line(text: str) -> str:
    """Returns the first line that isn't empty, without control characters and cut to the length of
    a reason."""
    line = next((line.strip() for line in text.splitlines() if line.strip()), "")
    return (
        "".join(c if c.isprintable() else " " for c in line)
        .encode()[:REASON_BYTES_MAX]
        .decode("utf-8", "ignore")
    )
