"""The process in which a runner calls functions.

It uses no gRPC, so a function can fork. And the runner survives a function that ends it.
"""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
import time
from multiprocessing.connection import Connection
from typing import List, Optional, Sequence, Tuple

from .._common.redaction import TASK_SECRETS
from ._messages import Outcome, Piece
from ._pickling import run_call

_PROGRAM = f"import sys; from {__name__} import serve; serve(int(sys.argv[1]))"
_POLL_S = 1.0


class Crashed(Exception):
    """The process has ended. The message says how."""


class Process:
    """The runner's side. It starts the process, and waits until that is ready."""

    def __init__(self) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            # `-c` also lets it import the modules of the task's folder.
            command = [sys.executable, "-u", "-c", _PROGRAM, str(theirs.fileno())]
            self._process = subprocess.Popen(command, pass_fds=[theirs.fileno()])
        self._pipe = Connection(ours.detach())
        # `Connection.poll` makes a new selector each time, which costs as much as a short call.
        self._poller = select.poll()
        self._poller.register(self._pipe, select.POLLIN)
        self.receive()

    def start(self, calls: Sequence[Tuple[Piece, ...]], deadline: float) -> None:
        """Lets it run the first call, and further ones until `deadline` of `time.monotonic`. A
        piece that is a text is the path of a file."""
        try:
            self._pipe.send((calls, deadline))
        except OSError:
            pass  # `receive` reports it

    def has_message(self, timeout_s: float) -> bool:
        return bool(self._poller.poll(max(timeout_s, 0.0) * 1000))

    def receive(self) -> Optional[Outcome]:
        """Returns the next outcome, or None if the deadline has stopped the process. Raises
        Crashed."""
        try:
            # A fork of the function can keep the pipe open.
            while not self.has_message(_POLL_S):
                if self._process.poll() is not None:
                    raise EOFError
            message = self._pipe.recv()
        except (EOFError, OSError):
            self._pipe.close()
            self._process.kill()
            code = self._process.wait()
            raise Crashed(f"signal {-code}" if code < 0 else f"exit code {code}") from None
        return None if message is None else Outcome(*message)


def serve(descriptor: int) -> None:
    """The process's side. It ends with the runner."""
    os.set_inheritable(descriptor, False)
    pipe = Connection(descriptor)
    try:
        pipe.send(None)
        while True:
            calls, deadline = pipe.recv()
            for index, pieces in enumerate(calls):
                if index and time.monotonic() >= deadline:
                    pipe.send(None)
                    break
                pipe.send(tuple(run_call(_read(pieces), TASK_SECRETS)))
    except (EOFError, ConnectionError):
        pass


def _read(pieces: Sequence[Piece]) -> List[object]:
    """Each call gets its own copy, which it may change."""
    found: List[object] = []
    for piece in pieces:
        if isinstance(piece, bytes):
            found.append(piece)
            continue
        with open(piece, "rb") as file:
            found.append(data := bytearray(os.path.getsize(piece)))
            file.readinto(data)
    return found
