"""Starts the ranks of one node, as torchrun does with a static rendezvous and no restarts.

usage: launcher.py NODES NODE_RANK PROCESSES MASTER_ADDR MASTER_PORT SCRIPT [ARGUMENT...]

torchrun needs seconds to import torch, and each restart would wait for that. This file runs in the
task's own Python, so it uses only the standard library. It differs from torchrun in these ways:

* Rank 0 serves the store at MASTER_PORT, as it does under Slurm's srun.
* A signal goes to the ranks, and not to their data loaders. So a rank can finish its step and save.
* A rank of `Trainer` or Lightning gets a file instead of SIGTERM, as `raftgrid_notices` describes.
* After a failure, the other ranks have only seconds, because they can finish no collective.
"""

from __future__ import annotations

import contextlib
import os
import signal
import string
import subprocess
import sys
import tempfile
from typing import NamedTuple

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
FAILED = 1
"""The exit code of torchrun after any failure or signal."""
GRACE_AFTER_FAILURE_S = 2
FOLDER = os.path.dirname(os.path.abspath(__file__))


class Node(NamedTuple):
    nodes: int
    rank: int
    processes: int
    master_address: str
    master_port: str

    def rank_of(self, local_rank: int) -> int:
        return self.rank * self.processes + local_rank


def variables(node: Node, local_rank: int, folder: str) -> dict[str, str]:
    defaults = {"TORCH_NCCL_ASYNC_ERROR_HANDLING": "1"}
    if node.processes > 1:
        defaults["OMP_NUM_THREADS"] = "1"
    own = {
        "RANK": node.rank_of(local_rank),
        "LOCAL_RANK": local_rank,
        "GROUP_RANK": node.rank,
        "ROLE_RANK": node.rank_of(local_rank),
        "ROLE_NAME": "default",
        "WORLD_SIZE": node.nodes * node.processes,
        "LOCAL_WORLD_SIZE": node.processes,
        "GROUP_WORLD_SIZE": node.nodes,
        "ROLE_WORLD_SIZE": node.nodes * node.processes,
        "MASTER_ADDR": node.master_address,
        "MASTER_PORT": node.master_port,
        "TORCHELASTIC_RESTART_COUNT": 0,
        "TORCHELASTIC_MAX_RESTARTS": 0,
        "TORCHELASTIC_RUN_ID": "none",
        "TORCHELASTIC_USE_AGENT_STORE": False,
        "TORCHELASTIC_SIGNALS_TO_HANDLE": ",".join(it.name for it in SIGNALS),
        "TORCHELASTIC_ERROR_FILE": os.path.join(folder, f"error-{local_rank}.json"),
    }
    return {**defaults, **os.environ, **{name: str(value) for name, value in own.items()}}


class Ranks:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._running: dict[int, tuple[int, subprocess.Popen[bytes]]] = {}
        """The local rank and the process, by its id."""
        self._is_stopping = False

    def start(self, local_rank: int, words: list[str], folder: str) -> None:
        if self._is_stopping:
            return
        python = os.environ.get("PYTHON_EXEC", sys.executable)
        words = [string.Template(word).safe_substitute(local_rank=local_rank) for word in words]
        environment = variables(self._node, local_rank, folder)
        process = subprocess.Popen([python, "-u", *words], env=environment, start_new_session=True)
        self._running[process.pid] = local_rank, process
        if self._is_stopping:
            process.terminate()

    def stop(self, number: int, *_: object) -> None:
        """Passes a signal on, and sends SIGKILL after the grace period."""
        grace_s = int(os.environ.get("TORCH_ELASTIC_SHUTDOWN_TIMEOUT", "30"))
        saving = give_notice(list(self._running)) if number == signal.SIGTERM else []
        self._send(number, [pid for pid in self._running if pid not in saving], grace_s)

    def _send(self, number: int, pids: list[int], grace_s: int) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            signal.alarm(max(1, grace_s))
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self, *_: object) -> None:
        for pid in list(self._running):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)

    def wait(self) -> int:
        """Returns the exit code for the whole node. The first failure stops the other ranks."""
        while self._running:
            pid = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT).si_pid
            local_rank, process = self._running.pop(pid)
            if process.wait() != 0 and not self._is_stopping:
                # The worker may kill this process before the other ranks have ended.
                sys.stderr.write(root_cause(self._node.rank_of(local_rank), local_rank, process))
                sys.stderr.flush()
                self._send(signal.SIGTERM, list(self._running), GRACE_AFTER_FAILURE_S)
        return FAILED if self._is_stopping else 0


def give_notice(pids: list[int]) -> list[int]:
    """Returns the ranks that will save and end without a signal."""

    def can_save(pid: int) -> bool:
        return os.path.exists(os.path.join(FOLDER, f"saves-{pid}"))

    try:
        if any(map(can_save, pids)):
            open(os.path.join(FOLDER, "notice"), "wb").close()
            # A rank removes its file before it looks for the notice a last time.
            return [pid for pid in pids if can_save(pid)]
    except OSError:
        pass
    return []


def root_cause(rank: int, local_rank: int, process: subprocess.Popen[bytes]) -> str:
    """The worker reads these lines, and those of torchrun itself."""
    return (
        "\nRoot Cause (first observed failure):\n"
        f"  rank      : {rank} (local_rank: {local_rank})\n"
        f"  exitcode  : {process.returncode} (pid: {process.pid})\n"
    )


def main() -> int:
    nodes, node_rank, processes, address, port, *words = sys.argv[1:]
    node = Node(int(nodes), int(node_rank), int(processes), address, port)
    ranks = Ranks(node)
    for number in SIGNALS:
        signal.signal(number, ranks.stop)
    signal.signal(signal.SIGALRM, ranks.kill)
    with tempfile.TemporaryDirectory(prefix="torchelastic_") as folder:
        for local_rank in range(node.processes):
            ranks.start(local_rank, words, folder)
        return ranks.wait()


if __name__ == "__main__":
    sys.exit(main())
