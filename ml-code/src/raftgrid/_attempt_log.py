"""Handles the standard streams of a task that `raftgrid.agent` runs, and sends its log to the
control plane."""

from __future__ import annotations

import hashlib
import logging
import threading
from typing import Any, List, Optional

import grpc

from ._client import Client, request_id
from ._limits import RESULT_TAIL_BYTES_MAX
from ._proto import artifact_pb2, artifact_pb2_grpc, task_pb2, task_pb2_grpc
from ._wire_limits import (
    CHUNK_BYTES_MAX,
    KEPT_LOG_HEAD_BYTES,
    KEPT_LOG_TAIL_BYTES,
    LOG_APPEND_BYTES_MAX,
)
from .errors import RaftgridError

_log = logging.getLogger("raftgrid.agent")


def _crc_table() -> List[int]:
    table = []
    for value in range(256):
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return table


_CRC_TABLE = _crc_table()


def crc32c(data: bytes) -> int:
    """Computes the CRC-32C without NumPy. `_crc32c` is faster, but needs it."""
    checksum = 0xFFFFFFFF
    for byte in data:
        checksum = checksum >> 8 ^ _CRC_TABLE[(checksum ^ byte) & 0xFF]
    return checksum ^ 0xFFFFFFFF


def write_stdin(pipe: Any, text: str) -> None:
    """Writes the standard input of a process, and closes it."""
    try:
        pipe.write(text.encode())
        pipe.close()
    except OSError:
        pass  # the process has closed its standard input


class OutputReader(threading.Thread):
    """Copies the output of a process into its log, and keeps the last bytes."""

    def __init__(self, pipe: Any, log: "AttemptLog") -> None:
        super().__init__(daemon=True)
        self._pipe, self._log, self._tail = pipe, log, b""
        self.start()

    def run(self) -> None:
        while True:
            data = self._pipe.read1(16 * 1024)
            if not data:
                return
            self._log.append(data)
            self._tail = (self._tail + data)[-RESULT_TAIL_BYTES_MAX:]

    def join(self, timeout: Optional[float] = 1.0) -> None:
        # A process that has left the task can keep the pipe open.
        super().join(timeout)

    def tail(self) -> str:
        return self._tail.decode("utf-8", "replace")


class AttemptLog:
    """Sends the log of an attempt while it runs, and stores it as an artifact at the end. Parts
    that can't be sent are lost. `client` has the worker's token, and `task_client` the attempt's."""

    def __init__(self, client: Client, task_client: Client, task: Any) -> None:
        self._client, self._task_client, self._task = client, task_client, task
        self._head, self._tail, self._omitted_bytes = b"", b"", 0
        self._unsent, self._offset = b"", 0
        self._lock = threading.Lock()
        self._finished = threading.Event()
        self._sender = threading.Thread(target=self._send, daemon=True)
        self._sender.start()

    def append(self, data: bytes) -> None:
        with self._lock:
            self._unsent = (self._unsent + data)[-4 * LOG_APPEND_BYTES_MAX :]
            free = max(0, KEPT_LOG_HEAD_BYTES - len(self._head))
            self._head += data[:free]
            tail = self._tail + data[free:]
            self._omitted_bytes += max(0, len(tail) - KEPT_LOG_TAIL_BYTES)
            self._tail = tail[-KEPT_LOG_TAIL_BYTES:]

    def _send(self) -> None:
        while True:
            is_finished = self._finished.wait(0.25)
            with self._lock:
                piece, self._unsent = self._unsent[:LOG_APPEND_BYTES_MAX], self._unsent[LOG_APPEND_BYTES_MAX:]
            if not piece:
                if is_finished:
                    return
                continue
            request = task_pb2.AppendLogRequest(
                task_id=self._task.task_id, lease_epoch=self._task.lease_epoch, offset=self._offset, data=piece
            )
            self._offset += len(piece)
            try:
                self._client.call(task_pb2_grpc.NodeServiceStub, "AppendLog", request, timeout_s=5.0)
            except (grpc.RpcError, RaftgridError) as error:
                _log.debug("log not sent: %s", error)

    def finish(self) -> str:
        """Sends the rest, and stores the log. Returns the id of the artifact, or "" if there is
        none."""
        self._finished.set()
        self._sender.join(2.0)
        omitted = f"\n[raftgrid: {self._omitted_bytes} bytes of the log are left out here]\n".encode()
        log = self._head + (omitted if self._omitted_bytes else b"") + self._tail
        if not log:
            return ""
        chunks = []
        for offset in range(0, len(log), CHUNK_BYTES_MAX):
            data = log[offset : offset + CHUNK_BYTES_MAX]
            chunks.append(artifact_pb2.PutArtifactChunk(data=data, offset=offset, crc32c=crc32c(data)))
        head = artifact_pb2.PutArtifactChunk(
            kind="log", total_bytes=len(log), digest=hashlib.sha256(log).digest(), request_id=request_id()
        )
        chunks[0].MergeFrom(head)
        try:
            return self._task_client.stream(
                artifact_pb2_grpc.ArtifactServiceStub,
                "Put",
                lambda send, timeout_s: send(iter(chunks), timeout=timeout_s).artifact_id,
                timeout_s=5.0,
            )
        except (grpc.RpcError, RaftgridError) as error:
            _log.debug("log not stored: %s", error)
            return ""
