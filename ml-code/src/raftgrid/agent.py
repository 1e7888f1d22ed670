"""A worker in pure Python, for machines on which `workerd` can't be installed.

    python -m raftgrid.agent --endpoints HOST:PORT[,HOST:PORT...] --node-id NAME --dir DIR
    python -m raftgrid.agent --join FILE --node-id NAME --dir DIR

It runs tasks of type `command` and `python` as processes, without GPUs, virtual environments and
cgroups. SIGTERM returns the running tasks to the queue, and ends the worker. A second one ends it
and its tasks at once.
"""

from __future__ import annotations

import argparse
import logging
import os
import sys
import threading
import time
from pathlib import Path
from typing import Any, List, Optional, Sequence

import grpc

from . import _status, _tree
from ._attempt import Attempt, Spawner, folder_tag, kill_processes
from ._node import (
    CHECK_INTERVAL_S,
    NODES,
    Node,
    add_options,
    check_options,
    run_until_drained,
)
from ._proto import task_pb2

FINISHED_FOLDERS_MAX = 64
"""Folders of finished attempts that stay, so that a user can look into them."""

_log = logging.getLogger("raftgrid.agent")


class Agent(Node):
    """A worker that runs tasks as processes."""

    PROGRAM = "raftgrid.agent"

    def __init__(self, options: argparse.Namespace) -> None:
        self.python: str = options.python
        self.pass_env = {name.strip() for name in options.pass_env.split(",")}
        self.spawner = Spawner()
        self._finished_folders: List[Path] = []
        super().__init__(options)

    def _task_types(self) -> Sequence[str]:
        return ("command", "python")

    def _clean_directory(self) -> None:
        folder = folder_tag(self.dir)
        while kill_processes(lambda tag: tag >> 32 == folder):
            time.sleep(0.01)
        _tree.remove(self.dir / "tasks")

    def retire_folder(self, folder: Path) -> None:
        """Keeps the folder of a finished attempt, and removes the oldest one if there are too many."""
        with self._lock:
            self._finished_folders.append(folder)
            if len(self._finished_folders) <= FINISHED_FOLDERS_MAX:
                return
            oldest = self._finished_folders.pop(0)
        _tree.remove(oldest)

    def _poll(self) -> None:
        while not self._ended.is_set():
            free = self.slots - len(self._tasks)
            if self._draining.is_set() or not self._incarnation or free <= 0:
                time.sleep(CHECK_INTERVAL_S)
                continue
            wait_ms = int(self._options.poll_wait * 1000)
            request = task_pb2.PollTaskRequest(
                node_id=self.node_id, wait_ms=wait_ms, max_tasks=free, incarnation=self._incarnation
            )
            asked = time.monotonic()
            try:
                tasks = self._poll_client.call_once(NODES, "PollTask", request, wait_ms / 1000 + 3.0).tasks
            except grpc.RpcError as error:
                _log.debug("poll failed: %s", error.details())
                time.sleep(0.2 + _status.retry_after_s(error))
                continue
            new = sum(self._start(task) for task in tasks)
            if new:
                # The lease counts from the assignment, which may be long ago. So it is renewed at
                # once.
                self._heartbeat_due.set()
            if time.monotonic() - asked < 0.05:
                time.sleep(0.2 if not new else 0.02)

    def _start(self, task: Any) -> bool:
        """Starts a task, and returns whether it is new."""
        attempt = Attempt(self, task)
        with self._lock:
            if attempt.id in self._tasks:
                return False
            self._tasks[attempt.id] = attempt
        if self._draining.is_set():
            attempt.stop("drained", self.stop_grace_s)
        _log.info("task starts task_id=%s epoch=%d type=%s", *attempt.id, task.task_type)
        threading.Thread(target=attempt.run, name=f"task-{task.lease_epoch}", daemon=True).start()
        return True


def _options(arguments: Optional[List[str]] = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m raftgrid.agent", description="A worker in pure Python.")
    add_options(parser)
    parser.add_argument("--python", default=sys.executable, metavar="FILE", help="interpreter of the tasks")
    parser.add_argument(
        "--pass-env", default="", metavar="NAMES", help="credentials that tasks inherit, separated by commas"
    )
    options = parser.parse_args(arguments)
    check_options(parser, options)
    return options


def main(arguments: Optional[List[str]] = None) -> int:
    """Runs a worker, and ends the process with its exit status."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    status = run_until_drained(Agent(_options(arguments)))
    # Threads that still wait for a call must not delay the end.
    logging.shutdown()
    os._exit(status)


if __name__ == "__main__":
    sys.exit(main())
