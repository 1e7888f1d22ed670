r"""A worker that runs tasks as calls of Python functions, without starting a process for each.

    python -m raftgrid.serve --function double=calls:double --endpoints HOST:PORT[,HOST:PORT...] \
        --node-id NAME --dir DIR

A task of type `double` then calls `calls.double(data)` with its data. What the function returns is
the task's result. Both are JSON. A program can start the worker itself::

    raftgrid.serve.run({"double": lambda data: 2 * data}, endpoints="...", node_id="a",
    directory="a")

One call runs at a time. With `--slots N`, the worker holds up to N tasks, so that the next one is
ready when a call ends. Tasks and reports are sent in batches over one stream.

A function that raises an exception fails its task. Python can't kill a function. So if a task must
end at once, because its lease is lost or a grace period is over, the process ends with status 75,
or with 1 if the function blocked all other threads. Let a supervisor restart it. A long function
should return when `should_stop()` is true.

Of the task's settings, only `run_timeout` applies. Limits, environment, bundle and `on_disconnect`
are for processes.
"""

from __future__ import annotations

import argparse
import importlib
import logging
import os
import platform
from typing import Any, Callable, List, Mapping, Optional, Tuple

from .._client.access_file import DEFAULT_ENDPOINT, given_endpoints
from ._node import run_until_drained
from ._server import Server, should_stop

__all__ = ["Server", "main", "run", "should_stop"]


def run(
    functions: Mapping[str, Callable[[Any], Any]],
    *,
    node_id: str,
    directory: str,
    endpoints: Optional[str] = None,
    join: Optional[str] = None,
    slots: int = 1,
    labels: Optional[Mapping[str, str]] = None,
) -> int:
    """Runs a worker until SIGTERM or SIGINT. Call it on the main thread.

    Args:
        functions: a function for each type of task. It takes the task's data, and returns the
            result, at most 128 KiB of JSON.
        node_id: name of the worker, unique in the cluster.
        directory: data of this worker. Each worker needs its own.
        endpoints: client addresses of the replicas, HOST:PORT separated by commas. The default is
            that of `--endpoints`.
        join: the file with an invitation of `gridctl node invite`. Only the first start needs it.
        slots: number of tasks that it holds. One of them runs.
        labels: labels for constraints of tasks.

    Returns:
        An exit status: 0 after a drain, and 1 if the worker has failed.

    Raises:
        SystemExit: an argument is invalid, the directory is in use, or the invitation is refused.
    """
    arguments = ["--node-id", node_id, "--dir", directory, "--slots", str(slots)]
    for option, given in (("--endpoints", endpoints), ("--join", join)):
        if given is not None:
            arguments += [option, given]
    for key, value in (labels or {}).items():
        arguments += ["--label", f"{key}={value}"]
    parser = _parser()
    options = parser.parse_args(arguments)
    _check_options(parser, options)
    return run_until_drained(Server(options, functions))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m raftgrid.serve", description="A worker that calls Python functions."
    )
    parser.add_argument(
        "--endpoints",
        metavar="LIST",
        help=(
            "client addresses of the replicas (default: "
            f"RAFTGRID_ENDPOINTS, the invitation, {DEFAULT_ENDPOINT})"
        ),
    )
    parser.add_argument(
        "--join", metavar="FILE", help="invitation of `gridctl node invite`; -: standard input"
    )
    parser.add_argument(
        "--node-id",
        default=platform.node(),
        metavar="NAME",
        help="name of the worker, unique in the cluster",
    )
    parser.add_argument("--dir", required=True, help="data of this worker")
    parser.add_argument(
        "--slots", type=int, default=1, metavar="N", help="tasks that it holds; 0: one per core"
    )
    parser.add_argument(
        "--label",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="label for constraints; repeatable",
    )
    parser.add_argument("--cloud-provider", default="", metavar="NAME")
    parser.add_argument("--region", default="", metavar="NAME")
    parser.add_argument(
        "--stop-grace",
        type=float,
        default=3.0,
        metavar="SECONDS",
        help="time between the request to stop and the kill",
    )
    parser.add_argument(
        "--poll-wait",
        type=float,
        default=2.0,
        metavar="SECONDS",
        help="how long a request for tasks waits",
    )
    parser.add_argument(
        "--function",
        action="append",
        default=[],
        metavar="TYPE=MODULE:NAME",
        help="function for a type of task; repeatable",
    )
    return parser


def _check_options(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Ends the program with its usage if an option is invalid."""
    for pair in options.label:
        if not pair.partition("=")[0] or "=" not in pair:
            parser.error(f"--label {pair!r} is not KEY=VALUE")
    try:
        given_endpoints(options.endpoints)
    except ValueError as error:
        parser.error(str(error))


def _function(parser: argparse.ArgumentParser, text: str) -> Tuple[str, Callable[[Any], Any]]:
    """Imports the function of an option. Ends the program if it is invalid."""
    task_type, _, location = text.partition("=")
    module, _, name = location.partition(":")
    if not (task_type and module and name):
        parser.error(f"--function {text!r} is not TYPE=MODULE:NAME")
    try:
        function = getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError) as error:
        parser.error(f"--function {text!r}: {error}")
    if not callable(function):
        parser.error(f"--function {text!r} is not a function")
    return task_type, function


def main(arguments: Optional[List[str]] = None) -> int:
    """Runs a worker, and ends the process with its exit status."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    parser = _parser()
    options = parser.parse_args(arguments)
    _check_options(parser, options)
    functions = dict(_function(parser, text) for text in options.function)
    if not functions:
        parser.error("no --function is given")
    status = run_until_drained(Server(options, functions))
    # Threads that still wait for a call must not delay the end.
    logging.shutdown()
    os._exit(status)
