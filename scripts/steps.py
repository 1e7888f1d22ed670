"""The steps of campaigns that drive other people's programs."""

import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# Longest wait for an expected event. It only ends a campaign that hangs.
TIMEOUT_S = 300


def run(*words: object) -> str:
    """Returns the output of a command that must succeed."""
    done = subprocess.run(
        [str(word) for word in words], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise ChildProcessError(
            f"{' '.join(map(str, words))} failed: {(done.stdout + done.stderr)[-1000:]}"
        )
    return done.stdout


def install(folder: Path, conda: list[str], pypi: list[str]) -> Path:
    """Installs packages of conda-forge and PyPI, unless they are there. Returns the folder of their
    programs."""
    folder = folder.resolve()
    wanted = " ".join(conda + pypi)
    marker = folder / "installed"
    if not marker.is_file() or marker.read_text() != wanted:
        if shutil.which("micromamba") is None:
            sys.exit(
                f"failed to install {wanted}: micromamba is missing; "
                "install it, then run this again"
            )
        print(f"installing {wanted} into {folder}", flush=True)
        shutil.rmtree(folder, ignore_errors=True)
        run("micromamba", "create", "--yes", "--prefix", folder, "--channel", "conda-forge", *conda)
        if pypi:
            run(folder / "bin/python", "-m", "pip", "install", *pypi)
        marker.write_text(wanted)
    return folder / "bin"


def check(holds: object, what: str) -> None:
    if not holds:
        raise AssertionError(what)
    print(f"ok   {what}", flush=True)


def wait_for(what: str, look: Callable[[], Any]) -> Any:
    """Returns the first true result of `look`. A refused connection or a failed command counts as
    false."""
    started = time.monotonic()
    last = None
    while time.monotonic() - started < TIMEOUT_S:
        try:
            if found := look():
                print(f"ok   {what} ({time.monotonic() - started:.1f} s)", flush=True)
                return found
        except OSError as error:
            last = error
        time.sleep(0.3)
    raise AssertionError(f"timed out: {what}; last error: {last}")
