"""The process in which a runner calls functions.

It uses no gRPC, so a function can fork. And the runner survives a function that ends it.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import os
import secrets
import select
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path

from .._common.redaction import TASK_SECRETS
from ._messages import LOG, STDERR, STDOUT, Outcome, Piece
from ._pickling import run_call

_PROGRAM = f"import sys; from {__name__} import serve; serve(*sys.argv[1:])"
_MARK = "RAFTGRID_CALLS"
"""The variable by which a runner finds the processes of its calls, also orphans."""
_EXIT_S = 1.0
"""A process that has closed its socket gets this time to end by itself."""


class Crashed(Exception):
    """The process has ended. The message says how."""


class Process:
    """The runner's side. It starts the process, and waits until that is ready.

    writers: the descriptor of each stream of the process.
    """

    def __init__(self, writers: Mapping[int, int]) -> None:
        self._module_folder = Path(tempfile.mkdtemp())
        self._module_tars: set[Path] = set()
        self._modules: dict[str, dict[str, bytes]] = {}
        self._mark = secrets.token_hex(8)
        self._has_new_modules = False
        ours, theirs = socket.socketpair()
        with theirs:
            descriptors = [theirs.fileno(), writers[LOG]]
            arguments = [*map(str, descriptors), str(self._module_folder)]
            # `-c` also lets it import the modules of the task's folder.
            self._process = subprocess.Popen(
                [sys.executable, "-u", "-c", _PROGRAM, *arguments],
                stdout=writers[STDOUT],
                stderr=writers[STDERR],
                pass_fds=descriptors,
                env={**os.environ, _MARK: self._mark},
            )
        self._pipe = Connection(ours.detach())
        # `Connection.poll` makes a new selector each time, which costs as much as a short call.
        self._poller = select.poll()
        self._poller.register(self._pipe, select.POLLIN)
        self.receive()

    def add_modules(self, tar: Path) -> bool:
        """Lets the calls import the modules of a tar file. Returns False if the process has another
        version of one, which it may have imported."""
        if tar in self._module_tars:
            return True
        modules = _modules_of(tar)
        if any(self._modules.get(name, files) != files for name, files in modules.items()):
            return False
        for name in modules.keys() - self._modules.keys():
            for inside, data in modules[name].items():
                path = self._module_folder / inside
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(data)
        self._modules.update(modules)
        self._module_tars.add(tar)
        self._has_new_modules = True
        return True

    def start(self, calls: Sequence[tuple[Piece, ...]], deadline: float) -> None:
        """Lets it run the first call, and further ones until `deadline` of `time.monotonic`. A
        piece that is a text is the path of a file."""
        with contextlib.suppress(OSError):  # `receive` reports it
            self._pipe.send((calls, deadline, self._has_new_modules))
        self._has_new_modules = False

    def is_ready(self, timeout_s: float) -> bool:
        """Waits until `receive` wouldn't."""
        has_message = bool(self._poller.poll(max(timeout_s, 0.0) * 1000))
        # A fork of the function can keep the pipe open.
        return has_message or self._process.poll() is not None

    def receive(self) -> Outcome | None:
        """Returns the next outcome, or None if the deadline has stopped the process. Raises
        Crashed."""
        try:
            while not self.is_ready(_EXIT_S):
                pass
            if not self._poller.poll(0):
                raise EOFError
            message = self._pipe.recv()
        except (EOFError, OSError):
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_EXIT_S)
            code = self.kill()
            raise Crashed(f"signal {-code}" if code < 0 else f"exit code {code}") from None
        return None if message is None else Outcome(*message)

    def kill(self) -> int:
        """Ends the process and all that it has started. Returns its `returncode`."""
        _kill_marked(self._mark)
        self._process.kill()
        self._pipe.close()
        shutil.rmtree(self._module_folder, ignore_errors=True)
        return self._process.wait()


def _modules_of(tar: Path) -> dict[str, dict[str, bytes]]:
    """Returns the files of each top-level module."""
    modules: dict[str, dict[str, bytes]] = {}
    with tarfile.open(tar) as archive:
        for member in archive:
            if (file := archive.extractfile(member)) is not None:
                name = member.name.partition("/")[0].removesuffix(".py")
                modules.setdefault(name, {})[member.name] = file.read()
    return modules


def _kill_marked(mark: str) -> None:
    """Kills the processes that have this value of `_MARK`, and their descendants. A group of their
    own would be simpler, but the worker freezes only the task's group."""
    entry = f"{_MARK}={mark}".encode()
    found: set[int] = set()
    while (
        new := {it for it, parent, env in _processes() if parent in found or entry in env} - found
    ):
        found |= new
        _signal(new, signal.SIGSTOP)  # so that they start no further ones
    _signal(found, signal.SIGKILL)


def _signal(processes: set[int], number: int) -> None:
    for process in processes:
        with contextlib.suppress(OSError):
            os.kill(process, number)


def _processes() -> Iterator[tuple[int, int, list[bytes]]]:
    """Yields the id, the parent and the environment of each process that this user may read."""
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            _state, parent, *_ = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            yield int(folder.name), int(parent), (folder / "environ").read_bytes().split(b"\0")


def serve(socket_descriptor: str, log_descriptor: str, module_folder: str) -> None:
    """The process's side. It ends with the runner."""
    for descriptor in socket_descriptor, log_descriptor:
        os.set_inheritable(int(descriptor), False)
    sys.path.insert(0, module_folder)
    _forward_warnings(int(log_descriptor))
    pipe = Connection(int(socket_descriptor))
    with contextlib.suppress(EOFError, ConnectionError):
        pipe.send(None)
        while True:
            calls, deadline, has_new_modules = pipe.recv()
            if has_new_modules:
                importlib.invalidate_caches()
            for index, pieces in enumerate(calls):
                if index and time.monotonic() >= deadline:
                    pipe.send(None)
                    break
                pipe.send(tuple(run_call(_read(pieces), TASK_SECRETS)))


def _forward_warnings(descriptor: int) -> None:
    """Sends the warnings of this package to the caller's log, such as those of a nested
    executor."""
    handler = logging.StreamHandler(os.fdopen(descriptor, "w", encoding="utf-8"))
    handler.setLevel(logging.WARNING)
    logger = logging.getLogger("raftgrid")
    logger.addHandler(handler)
    logger.propagate = False


def _read(pieces: Sequence[Piece]) -> list[object]:
    """Each call gets its own copy, which it may change."""
    found: list[object] = []
    for piece in pieces:
        if isinstance(piece, bytes):
            found.append(piece)
            continue
        with open(piece, "rb") as file:
            found.append(data := bytearray(os.path.getsize(piece)))
            file.readinto(data)
    return found
