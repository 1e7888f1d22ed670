"""Runs the calls, and exchanges tasks and reports with the leader over one stream."""

from __future__ import annotations

import argparse
import faulthandler
import logging
import os
import queue
import threading
import time
from collections import deque
from typing import Any, Callable, Deque, Dict, Iterable, List, Mapping, Optional, Sequence, Tuple

import grpc

from .._client import call_status
from .._common.limits import (
    ACKNOWLEDGED_KEPT_S,
    SESSION_ANSWER_S,
    SESSION_BYTES_MAX,
    SESSION_FLUSH_S,
)
from .._common.services import Service
from .._generated import exit_code, task_pb2
from .._generated.wire_limits import SESSION_CALLS_MAX
from . import _final_report
from ._call import Call
from ._node import CHECK_INTERVAL_S, Node

TASKS = Service(task_pb2, "TaskService")
_RETRIED = {4, 8, 10, 13, 14}
"""Codes of gRPC after which a call is retried: DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, ABORTED,
INTERNAL, UNAVAILABLE."""
_DENIED = {code.value[0] for code in call_status.DENIED}

_log = logging.getLogger("raftgrid.serve")
_running: Optional[Call] = None


def should_stop() -> bool:
    """Returns whether the running call should end: its task is cancelled or has exceeded its time,
    or the worker drains."""
    return _running is not None and _running.stopping.is_set()


class Server(Node):
    """A worker that runs tasks as calls of functions."""

    def __init__(
        self, options: argparse.Namespace, functions: Mapping[str, Callable[[Any], Any]]
    ) -> None:
        super().__init__(options)
        self._functions = dict(functions)
        self._waiting: Deque[Call] = deque()
        self._wake_runner = threading.Event()
        self._is_timer_set = False
        # Starts and reports that the control plane hasn't acknowledged, by task id and lease epoch.
        self._starts: Dict[Tuple[str, int], Any] = {}
        self._reports: Dict[Tuple[str, int], Any] = {}
        # When the reports of other tasks were acknowledged, oldest first.
        self._acknowledged_at: Dict[Tuple[str, int], float] = {}
        # The stream. `_unsent` has the calls for the next batch, and `_batches` the time and calls
        # of those without an answer.
        self._stream: Any = None
        self._stream_endpoint = ""
        self._outgoing: "queue.SimpleQueue[Any]" = queue.SimpleQueue()
        self._unsent: List[Any] = []
        self._batches: Dict[int, Tuple[float, List[Any]]] = {}
        self._last_batch_id = 0
        self._is_polling = False

    def _task_types(self) -> Sequence[str]:
        return sorted(self._functions)

    def _labels(self) -> Dict[str, str]:
        return {f"function.{name}": "python" for name in self._functions}

    def run(self) -> int:
        threading.Thread(
            target=self._run_thread, args=(self._run_calls,), name="work", daemon=True
        ).start()
        return super().run()

    # Called by the calls.

    def report(self, call: Call, report: Any) -> None:
        """Sends the report of a call with the next batch, and again until it is acknowledged."""
        with self._lock:
            self._reports[call.id] = report
            self._unsent.append(task_pb2.SessionCall(report=report))

    def report_start(self, call: Call) -> None:
        """Reports that a call has started. Short calls don't."""
        start = task_pb2.StartTaskRequest(task_id=call.id[0], lease_epoch=call.id[1])
        with self._lock:
            self._starts[call.id] = start
            self._unsent.append(task_pb2.SessionCall(start=start))

    def describe_exception(self, call: Call, error: BaseException) -> str:
        """Logs the exception that is being handled, and returns the reason for the report."""
        try:
            _log.exception("call failed task_id=%s epoch=%d", *call.id)
            return f"{type(error).__name__}: {error}"
        except Exception:  # from the __str__ of the exception
            return type(error).__name__

    def exit_process(self, call: Call, reason: str, report: Optional[Any]) -> None:
        """Ends this process, because a call can't be ended otherwise. Another program sends the
        report, if any."""
        _log.error("the process ends task_id=%s epoch=%d why=%s", *call.id, reason)
        logging.shutdown()
        if report is not None:
            status = 0 if reason == "drained" else exit_code.TRY_AGAIN
            endpoints = self.access.endpoints
            _final_report.exec_reporter(
                endpoints, self.dir, report, self.node_id, self._incarnation, status
            )
        os._exit(1 if self._failure else exit_code.TRY_AGAIN)

    # Runs the calls.

    def _run_calls(self) -> None:
        global _running
        flushed_at = time.monotonic()
        while not self._ended.is_set():
            while self._waiting and self._waiting[0].is_over:
                self._waiting.popleft()
            if not self._waiting or not self._waiting[0].is_confirmed:
                self._flush()
                self._wake_runner.wait(CHECK_INTERVAL_S)
                self._wake_runner.clear()
                continue
            call = self._waiting.popleft()
            if not self._is_timer_set:
                # The function may block the thread that would set it.
                self._set_timer(call.renewed_at, self.now())
            _running = call
            call.run(self._functions[call.task.task_type])
            _running = None
            if (
                len(self._unsent) >= SESSION_CALLS_MAX
                or time.monotonic() - flushed_at > SESSION_FLUSH_S
            ):
                self._flush()
                flushed_at = time.monotonic()

    def _set_timer(self, renewed_at: float, now: float) -> None:
        """Ends the process after the lease, even if a function blocks all Python threads. The timer
        is a thread in C."""
        self._is_timer_set = True
        left_s = renewed_at + self.fence_after_s - now
        faulthandler.dump_traceback_later(
            max(left_s, CHECK_INTERVAL_S) + CHECK_INTERVAL_S, exit=True
        )

    # The stream to the control plane.

    def _flush(self) -> None:
        """Sends all starts and reports."""
        with self._lock:
            batch: List[Any] = []
            size = 0
            for call in self._unsent:
                call_size = call.ByteSize()
                if batch and (
                    len(batch) == SESSION_CALLS_MAX or size + call_size > SESSION_BYTES_MAX
                ):
                    self._send(batch)
                    batch = []
                    size = 0
                batch.append(call)
                size += call_size
            if batch:
                self._send(batch)
            self._unsent = []

    def _send(self, calls: List[Any]) -> None:
        """Sends a batch. The caller must hold the lock."""
        self._last_batch_id += 1
        self._batches[self._last_batch_id] = (self.now(), calls)
        self._outgoing.put(task_pb2.SessionBatch(batch_id=self._last_batch_id, calls=calls))

    def _check(self, now: float) -> None:
        renewed_at = [
            task.renewed_at
            for task in self._leased_tasks()
            if task.is_confirmed and not task.is_over
        ]
        if renewed_at:
            self._set_timer(min(renewed_at), now)
        elif self._is_timer_set:
            self._is_timer_set = False
            faulthandler.cancel_dump_traceback_later()
        # A long call delays the thread that usually does this.
        self._flush()
        with self._lock:
            oldest = next(iter(self._batches.values()), (now, []))[0]
            if (
                self._stream is not None
                and now > oldest + self._options.poll_wait + SESSION_ANSWER_S
            ):
                # The replica is suspended. It doesn't answer, and doesn't close the stream.
                self._batches = {}
                self._poll_client.avoid(self._stream_endpoint)
                self._stream.cancel()

    def _poll(self) -> None:
        while not self._ended.is_set():
            if not self._incarnation:
                time.sleep(CHECK_INTERVAL_S)
                continue
            endpoint = self._poll_client.preferred
            try:
                self._run_session(endpoint)
            except grpc.RpcError as error:
                _log.debug("stream broke: %s", error.details())
                self._poll_client.note_failure(endpoint, error)
                time.sleep(call_status.retry_after_s(error))
            time.sleep(0.1)

    def _run_session(self, endpoint: str) -> None:
        """Uses one stream until it breaks, or until the replica names another leader."""
        outgoing: "queue.SimpleQueue[Any]" = queue.SimpleQueue()
        with self._lock:
            self._outgoing = outgoing
            self._batches = {}
            self._is_polling = False
            # The last stream may have lost some of these calls. All of them are safe to repeat.
            self._unsent = [task_pb2.SessionCall(start=start) for start in self._starts.values()]
            self._unsent += [
                task_pb2.SessionCall(report=report) for report in self._reports.values()
            ]
        stream = self._poll_client.stub(TASKS, endpoint).Session(iter(outgoing.get, None))
        self._stream = stream
        self._stream_endpoint = endpoint
        try:
            self._flush()
            self._request_tasks()
            for response in stream:
                with self._lock:
                    sent_at, calls = self._batches.pop(response.batch_id, (0.0, []))
                leader = self._handle_answers(calls, response.answers, sent_at)
                if leader is not None:
                    self._poll_client.avoid(endpoint, leader)
                    return
                self._request_tasks()
        finally:
            outgoing.put(None)
            stream.cancel()

    def _request_tasks(self) -> None:
        """Asks for new tasks if at least half of the slots are free."""
        with self._lock:
            free = self.slots - len(self._tasks)
            if self._is_polling or self._draining.is_set() or free < (self.slots + 1) // 2:
                return
            self._is_polling = True
            request = task_pb2.PollTaskRequest(
                node_id=self.node_id,
                wait_ms=int(self._options.poll_wait * 1000),
                max_tasks=free,
                incarnation=self._incarnation,
            )
            self._send([task_pb2.SessionCall(poll=request)])

    def _handle_answers(
        self, calls: Iterable[Any], answers: Iterable[Any], sent_at: float
    ) -> Optional[str]:
        """Handles the answers to a batch. If another replica should get the next one, returns the
        leader's address, or "" if it is unknown."""
        leader = None
        for call, answer in zip(calls, answers):
            kind = call.WhichOneof("call")
            is_retried = answer.status in _RETRIED
            if kind == "poll" and answer.status in _DENIED:
                self._fail(f"access is denied: {answer.message}")
            elif kind == "poll":
                self._is_polling = False
                self._take_tasks(answer.poll.tasks, sent_at)
            elif kind == "report" and not is_retried:
                self._report_answered((call.report.task_id, call.report.lease_epoch), answer)
            elif kind == "start" and not is_retried:
                self._start_answered((call.start.task_id, call.start.lease_epoch), answer)
            if is_retried:
                leader = answer.leader
        return leader

    def _start_answered(self, task: Tuple[str, int], answer: Any) -> None:
        with self._lock:
            self._starts.pop(task, None)
            leased = self._tasks.get(task)
        if answer.status and leased is not None:
            _log.warning("start refused task_id=%s epoch=%d reason=%s", *task, answer.message)
            leased.kill("revoked")

    def _report_answered(self, task: Tuple[str, int], answer: Any) -> None:
        if answer.status:
            _log.warning("report refused task_id=%s epoch=%d reason=%s", *task, answer.message)
        with self._lock:
            self._reports.pop(task, None)
            self._starts.pop(task, None)
            self._tasks.pop(task, None)
            now = self.now()
            self._acknowledged_at[task] = now
            while (
                self._acknowledged_at
                and now - next(iter(self._acknowledged_at.values())) > ACKNOWLEDGED_KEPT_S
            ):
                self._acknowledged_at.pop(next(iter(self._acknowledged_at)))

    def _on_heartbeat(self) -> None:
        # It may have confirmed the next call.
        self._wake_runner.set()

    def _take_tasks(self, tasks: Iterable[Any], requested_at: float) -> None:
        new = []
        with self._lock:
            for task in tasks:
                call = Call(self, task, requested_at)
                if not any(
                    call.id in known
                    for known in (self._tasks, self._reports, self._acknowledged_at)
                ):
                    self._tasks[call.id] = call
                    new.append(call)
        for call in new:
            if self._draining.is_set():
                call.stop("drained", self.stop_grace_s)
            elif call.task.task_type in self._functions:
                self._waiting.append(call)
            else:
                self.report(call, call.unknown_function(sorted(self._functions)))
        if new:
            self._wake_runner.set()
            # The lease counts from the assignment, which may be long ago. So it is renewed at once.
            self._heartbeat_due.set()
