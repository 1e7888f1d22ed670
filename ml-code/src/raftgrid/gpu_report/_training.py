"""One run of a script, and its kills."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ..client import Client
from ..errors import RaftgridError
from ._cluster import WORKERS, Cluster
from ._verdict import Kill, Outcome

_CALL_TIMEOUT_S = 5
_ERROR_LINE = re.compile(r"error|exception|fail|warn|raftgrid:", re.IGNORECASE)


class Training:
    """`folder` is the first argument of the script. `_scripts/workload.py` describes its files."""

    def __init__(self, cluster: Cluster, name: str, script: str, *, holds: bool = False) -> None:
        self._cluster = cluster
        self._name = name
        self.folder = cluster.folder / name
        (self.folder / "code").mkdir(parents=True)
        source = Path(__file__).with_name("_scripts") / script
        self.script = shutil.copy(source, self.folder / "code")
        machine = cluster.machine
        settings = dict(
            gpus=len(machine.gpus), simulator=machine.simulator, millions=machine.millions
        )
        (self.folder / "settings").write_text(json.dumps(settings))
        if holds:
            (self.folder / "hold").touch()

    def submit(self, command: str, *flags: object) -> None:
        common = ["--name", self._name, "--gpus", 1, "--fail-fast"]
        arguments = ["--", self.folder] if command == "train" else [self.folder]
        self._cluster.gridctl(command, *common, *flags, self.script, *arguments)

    def kill(self) -> Kill:
        """Kills the leader and a worker when both trainers hold, and the job has stored progress.
        Then it starts them again."""
        cluster = self._cluster
        self._wait_until("the step of the kill", self._is_ready_for_kill)
        job = self._describe()
        trainer = self.folder / f"held-{WORKERS[0]}"
        pid = trainer.read_text() if trainer.exists() else ""
        was_alive = job["phase"] == "running" and _is_alive(pid)
        leader = cluster.gridctl("dev", "kill", "leader")
        cluster.kill_worker(WORKERS[0])
        cluster.wait_until("the death of the trainer", lambda: not _is_alive(pid))
        (self.folder / "hold").unlink()
        cluster.gridctl("dev", "restart", leader["killed"])
        cluster.start_worker(WORKERS[0])
        return Kill(_progress(job), was_alive, leader["leader"] not in (None, "", leader["killed"]))

    def kill_rank(self) -> Kill:
        """Kills one rank when both hold. The other one then waits for it in a collective."""
        self._wait_until("the step of the kill", self._is_ready_for_kill)
        progress = _progress(self._describe())
        pid = (self.folder / f"held-{WORKERS[0]}").read_text()
        was_alive = _is_alive(pid)
        os.kill(int(pid), signal.SIGKILL)
        (self.folder / "hold").unlink()
        return Kill(progress, was_alive)

    def hang(self) -> tuple[Kill, dict[str, Any]]:
        """Lets one rank sleep in its step, until the job has restarted. Also returns the hang."""
        self._wait_until("the step of the hang", self._is_ready_for_kill)
        progress = _progress(self._describe())
        (self.folder / f"hang-{WORKERS[0]}").touch()
        (self.folder / "hold").unlink()
        self._wait_until("the restart", lambda job: bool(job["hang"] and job["hang"]["restarted"]))
        return Kill(progress, True), self._describe()["hang"]

    def finish(self) -> Outcome:
        """Waits for the end of the job. Raises RaftgridError if it or its audit fails."""
        self._wait_until("the end", lambda job: job["phase"] == "completed" and self._has_ended())
        job = self._describe()
        if job["type"] != "train":
            return Outcome(self.final()["sha256"], {}, self.final())
        acks = [f"--acks={path}" for path in self._cluster.folder.glob("worker-*/acks.jsonl")]
        audit = self._cluster.gridctl("job", "audit", self._name, *acks)
        return Outcome(job["model_sha256"], audit, self.final())

    def final(self) -> dict[str, Any]:
        return json.loads((self.folder / "final").read_text())

    def _has_ended(self) -> bool:
        return (self.folder / "final").exists()

    def _is_ready_for_kill(self, job: dict[str, Any]) -> bool:
        all_hold = all((self.folder / f"held-{name}").exists() for name in WORKERS)
        return job["phase"] == "completed" or (all_hold and bool(_progress(job)))

    def _describe(self) -> dict[str, Any]:
        job = self._cluster.gridctl("job", "describe", self._name)
        if job["phase"] in ("failed", "paused", "cancelled", "rejected"):
            raise RaftgridError(f"its phase is {job['phase']}: {job['reason']}")
        return job

    def _wait_until(self, what: str, condition: Callable[[dict[str, Any]], bool]) -> None:
        try:
            self._cluster.wait_until(what, lambda: condition(self._describe()))
        except RaftgridError as error:
            raise RaftgridError(f"job {self._name}: {error}\n{self._complaints()}") from None

    def _complaints(self) -> str:
        """Returns what the job waits for, and the errors in its logs."""
        with contextlib.suppress(RaftgridError), Client(timeout_s=_CALL_TIMEOUT_S) as client:
            job = client.job(self._name)
            errors = [line.text for line in job.logs() if _ERROR_LINE.search(line.text)]
            return "\n".join(dict.fromkeys([job.waits_for(), *errors]))
        return ""


def _progress(job: dict[str, Any]) -> str:
    if job["type"] == "train":
        return f"round {job['rounds_committed']}" if job["rounds_committed"] else ""
    newest = (job["checkpoints"] or {}).get("newest")
    return f"checkpoint {newest}" if newest else ""


def _is_alive(pid: str) -> bool:
    """A zombie has no command line."""
    try:
        return bool(pid and Path("/proc", pid, "cmdline").read_bytes())
    except OSError:
        return False
