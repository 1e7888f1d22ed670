"""Runs all shards of a loop on this machine, and kills them at chosen rounds."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from .._generated import exit_code
from .._trainer import job_folder
from .._trainer.backend import JobInfo
from .._trainer.job_folder import JobFolder
from ..errors import RaftgridError

Launch = Callable[[Path, dict[str, str]], int]
"""Makes a folder, and starts the script there with more variables, in a process group of its own.
Returns the id of the child."""
AFTER_END = -1
"""In the place of a round: the machine is lost when the script has ended."""
_POLL_S = 0.01


class FolderJob:
    """A kill loses the process and its folder, as the loss of a machine does."""

    def __init__(self, root: Path, launch: Launch, shards: int, outputs: Sequence[str]) -> None:
        (root / "ledger").mkdir(parents=True)
        self.ledger = JobFolder(root / "ledger")
        self.ledger.put(
            JobInfo("local", "", 1, shards, 0, 0, outputs=tuple(outputs)), job_folder.SETTINGS
        )
        self.folders: dict[int, Path] = {}
        """Of the last process of each shard."""
        self.kills = 0
        self._root = root
        self._launch = launch
        self._shards = shards
        self._running: dict[int, int] = {}
        """The shard of each process id."""
        self._planned_kills = 0

    def run(self, kill_rounds: Iterable[int] = (), victim: int = 0) -> None:
        """Kills the shard `victim` at the ends of these rounds. Raises RaftgridError if a script
        fails or is refused."""
        for round in kill_rounds:
            self.ledger.put(True, "kill", round, victim)
            self._planned_kills += 1
        try:
            for shard in range(self._shards):
                self._start(shard)
            while self._running:
                time.sleep(_POLL_S)
                self._reap()
        finally:
            for pid in self._running:
                _kill_group(pid)
                os.waitpid(pid, 0)

    def _start(self, shard: int) -> None:
        if shard in self.folders:
            shutil.rmtree(self.folders[shard])
        self.folders[shard] = self._root / f"shard-{shard}-after-{self.kills}-kills"
        variables = {"RAFTGRID_JOB_FOLDER": str(self.ledger.path), "RAFTGRID_JOB_SHARD": str(shard)}
        variables["RAFTGRID_KEPT_FOLDER"] = str(self.folders[shard])
        if self.ledger.get(job_folder.NONDETERMINISTIC):
            variables["RAFTGRID_STRICT_KERNELS"] = "0"
        self._running[self._launch(self.folders[shard], variables)] = shard

    def _reap(self) -> None:
        for pid in list(self._running):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                _kill_group(pid)  # the workers of its loaders
                self._on_exit(self._running.pop(pid), os.waitstatus_to_exitcode(status))

    def _on_exit(self, shard: int, code: int) -> None:
        if refusal := self.ledger.get(job_folder.REFUSAL):
            raise RaftgridError(refusal)
        if code == 0:
            self.ledger.put(True, job_folder.ENDED)
            if not self.ledger.get("kill", AFTER_END, shard):
                return
            self.ledger.delete("kill", AFTER_END, shard)
        if code in (0, -signal.SIGKILL) and self.kills < self._planned_kills:
            self.kills += 1
        elif code != exit_code.TRY_AGAIN or not self.ledger.get(job_folder.NONDETERMINISTIC):
            raise RaftgridError(
                f"shard {shard} failed with exit code {code} after {self.kills} kills: "
                "see its output above"
            )
        self._start(shard)


def _kill_group(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)
