"""A cluster on this machine, for a script or a test."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from . import _cluster_users, _gridctl
from ._client import Client, StrPath

_GUARD = """
import shutil, subprocess, sys
gridctl, folder, is_temporary = sys.argv[1:]
sys.stdin.read(1)
subprocess.run([gridctl, "--dir", folder, "dev", "down"], capture_output=True)
if is_temporary:
    shutil.rmtree(folder, ignore_errors=True)
"""
"""Stops the cluster when its input has a byte or ends. So it also does that after a kill of the
script."""


class LocalCluster(Client):
    """A client that can also kill and restart the processes of its cluster."""

    def __init__(self, folder: Path, started: Any) -> None:
        super().__init__(endpoints=",".join(started["endpoints"]))
        self.folder = folder
        """Has the data and the logs. It is the `--dir` of gridctl."""
        self.dashboard: str = started["dashboard"]
        """The URL of the dashboard."""

    def kill(self, process: str) -> str:
        """Sends SIGKILL to `leader`, `controld-1`, `worker-2` and so on. Returns the name of the
        process."""
        return _gridctl.run("--dir", self.folder, "dev", "kill", process)["killed"]

    def restart(self, process: str) -> None:
        """Starts a process again, with its data."""
        _gridctl.run("--dir", self.folder, "dev", "restart", process)


@contextlib.contextmanager
def local_cluster(
    *, replicas: int = 3, workers: int = 3, slots: int = 2, folder: StrPath | None = None
) -> Iterator[LocalCluster]:
    """Runs a cluster until the block or this process ends. Its workers use this interpreter.

    Inside the block, RAFTGRID_ENDPOINTS names it. So `Client()`, `Executor()` and gridctl use it.

    Args:
        replicas: 1, 3, 5 or 7.
        workers: number of workers.
        slots: tasks that each worker runs at once.
        folder: keeps the data for the next start. Without it, they are deleted at the end.

    Raises:
        Refused: an argument is invalid, or a cluster runs in `folder`.
        RaftgridError: gridctl isn't installed.
    """
    program = _gridctl.program()
    path = Path(tempfile.mkdtemp(prefix="raftgrid-") if folder is None else folder).absolute()
    command = [sys.executable, "-c", _GUARD, program, str(path), "yes" if folder is None else ""]
    # In a session of its own, it doesn't get the Ctrl-C of this process.
    guard = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
    is_ours = folder is None
    variables = {
        name: os.environ.pop(name)
        for name in ("RAFTGRID_ACCESS", "RAFTGRID_ENDPOINTS")
        if name in os.environ
    }
    try:
        flags = [
            "--replicas",
            replicas,
            "--workers",
            workers,
            "--slots",
            slots,
            "--python",
            sys.executable,
        ]
        started = _gridctl.run("--dir", path, "dev", "up", "--detach", *flags)
        is_ours = True
        os.environ["RAFTGRID_ENDPOINTS"] = ",".join(started["endpoints"])
        try:
            yield LocalCluster(path, started)
        finally:
            _cluster_users.notify(started["endpoints"])
    finally:
        os.environ.pop("RAFTGRID_ENDPOINTS", None)
        os.environ.update(variables)
        if not is_ours:
            guard.kill()  # the folder may have the running cluster of another process
        guard.communicate(b"x")
