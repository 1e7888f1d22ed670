"""Ends the process from any thread.

An exception can't do that: a strategy would take it for the failure of a client, and continue with
fewer results.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

import grpc

from .._generated import exit_code
from ..errors import LeaseLost, RaftgridError, TransferError

_TASK_LOG = os.dup(2)
"""The standard error of the task, also while the output of a ClientApp stays at its site."""


def exit_now(code: int) -> NoReturn:
    """Ends the process without waiting for its threads."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code)


def fail(reason: str, code: int = exit_code.DATA) -> NoReturn:
    """Fails the task. By default, it is not retried."""
    with open(_TASK_LOG, "w", errors="backslashreplace", closefd=False) as log:
        print(reason.rstrip(), file=log)
    exit_now(code)


@contextmanager
def ending_on_faults() -> Iterator[None]:
    """Ends the process if a call to the cluster fails."""
    try:
        yield
    except (LeaseLost, TransferError, grpc.RpcError) as error:
        fail(str(error), exit_code.TRY_AGAIN)
    except RaftgridError as error:
        fail(str(error))
