"""The cluster of one part: three replicas, and two workers with one GPU each.

The workers of `gridctl dev up` would each offer all GPUs, and keep checkpoints in /var/tmp. So this
module starts its own. On a machine with one GPU, both offer that one.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from ..client import _gridctl, local_cluster
from ..errors import RaftgridError
from ._machine import Machine

PART_LIMIT_S = 900
"""Under NCCL, a hang takes ten minutes."""
WORKERS = ("worker-1", "worker-2")
_POLL_S = 0.5


class Cluster:
    def __init__(self, machine: Machine, folder: Path, deadline_s: float) -> None:
        self.machine = machine
        self.folder = folder
        self._deadline_s = deadline_s
        self._workers: dict[str, subprocess.Popen[bytes]] = {}

    def run(self, *words: object) -> str:
        """Returns the output of a program. Raises RaftgridError if it fails or takes too long."""
        command = list(map(str, words))
        try:
            done = subprocess.run(
                command, capture_output=True, timeout=self._deadline_s - time.monotonic()
            )
        except subprocess.TimeoutExpired:
            raise RaftgridError(f"the part has reached its limit of {PART_LIMIT_S} s") from None
        if done.returncode:
            cause = done.stderr.decode(errors="replace")
            raise RaftgridError(f"{Path(command[0]).name} ended with {done.returncode}:\n{cause}")
        return done.stdout.decode(errors="replace")

    def gridctl(self, *words: object) -> Any:
        return json.loads(self.run(_gridctl.program(), "--dir", self.folder, "-o", "json", *words))

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        while not condition():
            if time.monotonic() + 4 * _POLL_S > self._deadline_s:
                raise RaftgridError(f"the part waited for {what} until its {PART_LIMIT_S} s ended")
            time.sleep(_POLL_S)

    def start_worker(self, name: str) -> None:
        gpus = self.machine.gpus
        flags: list[Any] = [
            *("--node-id", name, "--dir", self.folder / name, "--python", sys.executable),
            *("--endpoints", os.environ["RAFTGRID_ENDPOINTS"], "--preset", "local", "--slots", "2"),
            *("--advertise-addr", "127.0.0.1", "--http-addr", "off"),
            *("--checkpoint-dir", self.folder / "checkpoints"),
            f"--gpus={gpus[WORKERS.index(name) % len(gpus)]}" if gpus else "--gpus-simulated=1",
        ]
        (self.folder / "checkpoints").mkdir(exist_ok=True)
        program = Path(_gridctl.program()).resolve().with_name("workerd")
        variables = {key: it for key, it in os.environ.items() if not key.startswith("RAFTGRID_")}
        with open(self.folder / f"{name}.log", "ab") as log:
            self._workers[name] = subprocess.Popen(
                [program, *flags], env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill_worker(self, name: str) -> None:
        """Its trainers die with it."""
        if process := self._workers.pop(name, None):
            process.kill()
            process.wait()

    def has_workers(self) -> bool:
        for name, process in self._workers.items():
            if process.poll() is not None:
                log = (self.folder / f"{name}.log").read_text(errors="replace")
                raise RaftgridError(f"{name} ended with {process.returncode}:\n{log}")
        return len(self.gridctl("node", "ls")) == len(WORKERS)


@contextlib.contextmanager
def started(machine: Machine) -> Iterator[Cluster]:
    """Stops all processes and deletes the folder at the end of the block."""
    deadline_s = time.monotonic() + PART_LIMIT_S
    with local_cluster(workers=0) as replicas, contextlib.ExitStack() as stack:
        cluster = Cluster(machine, replicas.folder, deadline_s)
        for name in WORKERS:
            stack.callback(cluster.kill_worker, name)
            cluster.start_worker(name)
        cluster.wait_until("its workers", cluster.has_workers)
        yield cluster
