"""Reads the output of all tasks of a job, line by line."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import grpc

from .._common.limits import JOB_POLL_S, LOG_LINES_BUFFERED, LOG_READERS_MAX, LOG_STREAM_S
from .._generated import task_pb2, types_pb2
from ..errors import NotFound, RaftgridError, Unavailable
from ._connection import TASKS, Connection
from ._job_status import LogLine, status_of

_ENDED = (types_pb2.COMPLETED, types_pb2.FAILED)


class _Abandoned(Exception):
    """The caller reads no further lines."""


class JobLog:
    """Reads the log of each task on a thread of its own. With `follow`, it continues until the job
    ends."""

    def __init__(self, connection: Connection, job: str, follow: bool) -> None:
        self._connection = connection
        self._job = job
        self._follow = follow
        self._events: queue.Queue[LogLine | Exception | None] = queue.Queue(LOG_LINES_BUFFERED)
        """None says that a reader has ended."""
        self._seen: set[str] = set()
        self._unread: list[str] = []
        self._reader_count = 0
        self._streams: set[Any] = set()
        self._is_abandoned = False

    def lines(self) -> Iterator[LogLine]:
        try:
            while self._look_for_tasks():
                look_due = time.monotonic() + JOB_POLL_S
                while time.monotonic() < look_due:
                    yield from self._next_lines()
            while self._unread or self._reader_count:
                yield from self._next_lines()
        finally:
            self._is_abandoned = True
            for stream in list(self._streams):
                stream.cancel()

    def _look_for_tasks(self) -> bool:
        """Returns whether it must look again."""
        # The job comes first, so that no task is missing when the job has ended.
        response = self._connection.job(self._job)
        for task in self._tasks_of(self._job):
            if task.attempt and task.task_id not in self._seen:
                self._seen.add(task.task_id)
                self._unread.append(task.task_id)
        status = status_of(response.job)
        is_halted = status.phase == "paused" and all(it.status in _ENDED for it in response.tasks)
        return self._follow and not (status.has_ended or is_halted)

    def _tasks_of(self, job: str) -> Iterator[types_pb2.Task]:
        """Yields the tasks of a job, and the trainers of its trainings."""
        for task in self._connection.tasks(job):
            if task.train and self._is_job(task.task_id):
                yield from self._tasks_of(task.task_id)
            yield task

    def _is_job(self, name: str) -> bool:
        try:
            return self._connection.job(name).found
        except NotFound:
            return False

    def _next_lines(self) -> list[LogLine]:
        while self._unread and self._reader_count < LOG_READERS_MAX:
            self._reader_count += 1
            threading.Thread(target=self._read, args=[self._unread.pop(0)], daemon=True).start()
        try:
            event = self._events.get(timeout=JOB_POLL_S)
        except queue.Empty:
            return []
        if isinstance(event, Exception):
            raise event
        if event is None:
            self._reader_count -= 1
            return []
        return [event]

    # The threads.

    def _read(self, task: str) -> None:
        reader = _TaskLog(task, self._follow, self._streams, self._put)
        try:
            try:
                reader.read(self._connection)
            except Exception as error:
                self._put(error)
            self._put(None)
        except _Abandoned:
            pass

    def _put(self, event: LogLine | Exception | None) -> None:
        while not self._is_abandoned:
            try:
                return self._events.put(event, timeout=JOB_POLL_S)
            except queue.Full:
                pass
        raise _Abandoned()


class _TaskLog:
    """The logs of one task. After a broken connection, it continues at the same byte."""

    def __init__(
        self, task: str, follow: bool, streams: set[Any], put: Callable[[LogLine], None]
    ) -> None:
        self._request = task_pb2.StreamLogsRequest(
            task_id=task, follow=follow, attempt=1, later_attempts=True
        )
        self._streams = streams
        self._put = put
        self._unfinished_line = bytearray()

    def read(self, connection: Connection) -> None:
        while True:
            try:
                connection.replicas.stream(TASKS, "StreamLogs", self._receive, LOG_STREAM_S)
                break
            except Unavailable:
                connection.group()  # raises it again if the cluster is down, and not only quiet
            except grpc.RpcError as error:
                cause = f"failed to read the log of task {self._request.task_id}"
                raise RaftgridError(f"{cause}: {error.details()}") from None
        self._end_line()

    def _receive(self, stream_logs: Any, timeout_s: float) -> None:
        stream = stream_logs(self._request, timeout=timeout_s)
        self._streams.add(stream)
        try:
            for chunk in stream:
                self._take(chunk)
        except grpc.RpcError:
            if stream.cancelled():
                raise _Abandoned() from None
            raise
        finally:
            self._streams.discard(stream)
            stream.cancel()

    def _take(self, chunk: task_pb2.LogChunk) -> None:
        if chunk.attempt != self._request.attempt:
            self._end_line()
            self._request.attempt = chunk.attempt
            self._request.offset = 0
        if chunk.truncated:
            self._end_line()
            missing = chunk.offset - self._request.offset
            self._emit(b"[raftgrid: %d bytes of the log are left out here]" % missing)
        self._request.offset = chunk.offset + len(chunk.data)
        *ends, rest = chunk.data.split(b"\n")
        for end in ends:
            self._emit(self._unfinished_line + end)
            self._unfinished_line.clear()
        self._unfinished_line += rest

    def _end_line(self) -> None:
        if self._unfinished_line:
            self._emit(self._unfinished_line)
            self._unfinished_line.clear()

    def _emit(self, line: bytes | bytearray) -> None:
        self._put(LogLine(self._request.task_id, line.decode(errors="replace").rstrip("\r")))
