"""Runs the program gridctl, which manages the clusters on this machine."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from typing import Any

from ..errors import RaftgridError, Refused, Unavailable

_UNANSWERED = ("no replica at ", "no answer in time")
"""The errors after which a command may have taken effect."""


def program() -> str:
    """Returns the gridctl beside the interpreter, else that of PATH. Raises RaftgridError."""
    found = shutil.which("gridctl", path=os.path.dirname(sys.executable)) or shutil.which("gridctl")
    if found is None:
        raise RaftgridError(
            "a cluster on this machine needs the program gridctl, which isn't installed; "
            "try: the wheel for Linux, or raftgrid.Client() for a cluster that runs elsewhere"
        )
    return found


def run(*words: object) -> Any:
    """Returns the JSON that a command prints. Raises Refused or Unavailable if it fails."""
    if os.environ.get("RAFTGRID_REPLAY"):
        raise Refused("a replay only reads from the cluster, so its script can't run gridctl")
    command = [program(), "--output", "json", *map(str, words)]
    # The processes of a cluster would keep a pipe open.
    with tempfile.TemporaryFile() as errors:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, check=False
        )
        errors.seek(0)
        notes = errors.read().decode(errors="replace").splitlines()
    if not done.returncode:
        return json.loads(done.stdout)
    cause = notes[-1] if notes else f"gridctl ended with status {done.returncode}"
    is_unanswered = any(part in cause for part in _UNANSWERED)
    raise (Unavailable if is_unanswered else Refused)(cause.removeprefix("gridctl: "))
