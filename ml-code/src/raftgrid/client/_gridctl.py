"""Runs the program gridctl."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from typing import Any, Iterator, Optional, Sequence

from .._client.access_file import Access
from ..errors import RaftgridError, Refused, Unavailable

_UNANSWERED = ("no replica at ", "no answer in time")
"""The errors after which a command may have taken effect."""


def program() -> str:
    """Returns the gridctl beside the interpreter, else that of PATH. Raises RaftgridError."""
    found = shutil.which("gridctl", path=os.path.dirname(sys.executable)) or shutil.which("gridctl")
    if found is None:
        raise RaftgridError(
            "the program gridctl isn't installed; "
            "try: the wheel with the programs, or target/debug on PATH"
        )
    return found


def lines(
    words: Sequence[object],
    access: Optional[Access] = None,
    stdin: str = "",
    shows_notes: bool = True,
) -> Iterator[str]:
    """Yields the lines that a command prints as JSON. Raises Refused or Unavailable if it fails."""
    if os.environ.get("RAFTGRID_REPLAY"):
        raise Refused("a replay only reads from the cluster, so its script can't run gridctl")
    with contextlib.ExitStack() as stack:
        # These files have no names, and only this user can open them.
        given, errors, access_file = (
            stack.enter_context(tempfile.TemporaryFile()) for _ in range(3)
        )
        command = [program(), "--output", "json"]
        if access is not None:
            access_file.write(access.to_json().encode())
            command += [
                "--access",
                f"/dev/fd/{access_file.fileno()}",
                "--endpoints",
                ",".join(access.endpoints),
            ]
        given.write(stdin.encode())
        for file in (given, access_file):
            file.seek(0)
        process = subprocess.Popen(
            [*command, *map(str, words)],
            stdin=given,
            stdout=subprocess.PIPE,
            stderr=errors,
            pass_fds=[access_file.fileno()],
            encoding="utf-8",
        )
        with process:
            try:
                yield from process.stdout or ()
            except BaseException:  # also GeneratorExit and KeyboardInterrupt
                process.kill()
                raise
        errors.seek(0)
        notes = errors.read().decode(errors="replace").splitlines()
    cause = (
        (notes.pop() if notes else f"gridctl ended with status {process.returncode}")
        if process.returncode
        else ""
    )
    # A notebook shows `sys.stderr`, but not the standard error of other processes.
    for note in notes if shows_notes else ():
        print(note, file=sys.stderr)
    if cause:
        is_unanswered = any(words in cause for words in _UNANSWERED)
        raise (Unavailable if is_unanswered else Refused)(cause.removeprefix("gridctl: "))


def run(
    words: Sequence[object],
    access: Optional[Access] = None,
    stdin: str = "",
    shows_notes: bool = True,
) -> Any:
    """Like `lines`, for a command that prints one value."""
    return json.loads("".join(lines(words, access, stdin, shows_notes)))
