"""Reports the last task of a server that must end at once.

This program replaces the process of the server, so that no part of the server runs while it sends
the report.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any, List, Sequence

from .._client.control_plane import Client
from .._generated import task_pb2
from . import _identity
from ._node import NODES

CALL_TIMEOUT_S = 3.0
_PROGRAM = f"import os, sys; from {__name__} import main; os._exit(main(sys.argv[1:]))"


def exec_reporter(
    endpoints: Sequence[str], folder: Path, report: Any, node_id: str, incarnation: int, status: int
) -> None:
    """Replaces this process by one that sends the report, deregisters the worker and exits with
    `status`. It reads the worker's token from `folder`. Doesn't return."""
    package_root = str(Path(__file__).parents[2])
    paths = [package_root] + [path for path in [os.environ.get("PYTHONPATH", "")] if path]
    encoded = report.SerializeToString().hex()
    arguments = [",".join(endpoints), str(folder), encoded, node_id, str(incarnation), str(status)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
    try:
        os.execve(sys.executable, [sys.executable, "-c", _PROGRAM, *arguments], environment)
    finally:  # if it can't be started, the lease ends by itself
        os._exit(status)


def main(arguments: List[str]) -> int:
    """Sends the report, and returns the exit status, even if the calls fail."""
    endpoints, folder, report, node_id, incarnation, status = arguments
    client = Client(_identity.load(Path(folder), endpoints.split(",")))
    calls = [
        ("ReportTaskResult", task_pb2.ReportTaskResultRequest.FromString(bytes.fromhex(report))),
        ("Deregister", task_pb2.DeregisterRequest(node_id=node_id, incarnation=int(incarnation))),
    ]
    for method, request in calls:
        try:
            client.call(NODES, method, request, timeout_s=CALL_TIMEOUT_S)
        except Exception as error:  # without the calls, the leases end by themselves
            print(f"raftgrid.serve: {method}: {error}", file=sys.stderr, flush=True)
    return int(status)
