"""Only gridctl starts this. Its help explains the options."""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import signal
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import grpc

from .._client.access_file import Access
from .._client.control_plane import Client
from .._trainer.job_folder import REFUSAL, JobFolder
from .._trainer.replay_backend import PLAN, RESULT, Plan, Result
from .._trainer.replay_viewer import View
from ..errors import RaftgridError, Refused
from . import _process, _verdict
from ._history import History

# The exit statuses of gridctl.
_FAILED = 1
_MISMATCH = 3
_INTERRUPTED = 130

_NOT_COPIED = ("__pycache__", ".git", ".venv", ".raftgrid-dev")


def main() -> int:
    options = _parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory(prefix="raftgrid-replay-") as temporary:
            verdict = _replay(options, Path(temporary).resolve())
    except KeyboardInterrupt:
        return _INTERRUPTED
    except (RaftgridError, OSError, tarfile.TarError) as error:
        _note(f"gridctl: {error}")
        return _FAILED
    except grpc.RpcError as error:
        _note(f"gridctl: failed to read job {options.job}: {error.details()}")
        return _FAILED
    for line in [json.dumps(verdict)] if options.json else _verdict.lines(verdict):
        print(_printable(line))
    return 0 if verdict["equal"] else _MISMATCH


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="gridctl job replay")
    parser.add_argument("--job", required=True)
    parser.add_argument("--argument", action="append", default=[])
    for name in ("--round", "--shard", "--batch"):
        parser.add_argument(name, type=int, default=0)
    for name in ("--trust", "--pdb", "--json"):
        parser.add_argument(name, action="store_true")
    for name in ("--folder", "--keep"):
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    return parser.parse_args()


def _replay(options: argparse.Namespace, private: Path) -> dict[str, Any]:
    """private: an empty folder that only this user can read."""
    access = private / "access.json"
    access.write_text(os.environ.pop("RAFTGRID_REPLAY_ACCESS"))
    history = History(Client(Access.read(access)), options.job, options.round, options.shard)
    arguments = options.argument or history.program.get("args", [])
    _check(options, history)
    if not options.trust:
        _ask_for_trust(history, shlex.join([history.program["script"], *arguments]))
    history.download_steps(private)
    code = _prepare_folder(options, history, options.keep or private / "task")
    view = View(code, options.pdb, options.batch, options.keep and options.keep / "batches")
    shared = JobFolder(private)
    shared.put(Plan(history.info(), history.steps(), history.job.pins_shards, view), PLAN)
    (private / "tmp").mkdir()
    own = {"RAFTGRID_REPLAY": private, "RAFTGRID_ACCESS": access, "TMPDIR": private / "tmp"}
    variables = _process.environment(history, code) | {key: str(own[key]) for key in own}
    if history.program.get("inputs"):
        arguments = [each.replace("{inputs}", str(code.parent / "inputs")) for each in arguments]
    words = _process.command(history, code / history.program["script"], arguments)
    _note(f"replay: shard {history.shard} begins in round {history.kept.steps[0].round}")
    status = _process.run(words, variables, code, keeps_stdout=options.json)
    result: Result = shared.get(RESULT)
    if result is None and status in (-signal.SIGINT, -signal.SIGTERM):
        raise KeyboardInterrupt
    if result is None:
        why = shared.get(REFUSAL) or f"its exit status is {status}"
        raise RaftgridError(f"the script ended before the end of round {history.round}: {why}")
    if options.pdb and history.job.pins_shards and options.batch >= len(result.batches):
        _note(f"replay: the debugger didn't stop: the round has {len(result.batches)} batches")
    return _verdict.compare(history, result)


def _check(options: argparse.Namespace, history: History) -> None:
    """Refuses what can't work, and names what the worker had and this machine may lack."""
    name = history.job.job_id
    task = history.job.spec.task
    if history.has_other_code() and not options.folder:
        raise Refused(
            f"job {name} has got other code since round {history.round}; "
            "try: --folder DIR, with the code that it had then"
        )
    if options.keep and options.keep.exists():
        raise Refused(f"{options.keep} exists already; try: --keep with a new folder")
    if options.keep and options.folder and options.keep.is_relative_to(options.folder):
        raise Refused(f"{options.keep} is in the code's folder; try: --keep with another one")
    if task.image or task.requirements or task.requirements_file:
        _note(f"replay: the job has its own packages or image, but this runs {sys.executable}")
    for secret in task.secrets:
        if secret not in os.environ:
            _note(f"replay: only workers get the secret {secret}; set that variable if needed")


def _ask_for_trust(history: History, script: str) -> None:
    owner = history.job.principal or "a user without a token"
    risk = f"a replay runs the code of {owner} on this machine, with all your rights: {script}"
    if sys.stdin is not None and sys.stdin.isatty():
        _note(risk)
        _note("Run it? [y/N]")
        if sys.stdin.readline().strip().lower() in ("y", "yes"):
            return
    raise Refused(f"{risk}; try: --trust, if you trust the job and its workers")


def _prepare_folder(options: argparse.Namespace, history: History, folder: Path) -> Path:
    """Returns the script's folder. It is always a copy, because a replay restores outputs."""
    code = folder / "code"
    for name in ("cache", "batches"):
        (folder / name).mkdir(parents=True)
    if options.folder:
        shutil.copytree(options.folder, code, ignore=shutil.ignore_patterns(*_NOT_COPIED))
    else:
        history.download_code(code)
    script = history.program["script"]
    if not (code / script).is_file():
        raise Refused(f"the job runs {script}, which is missing; try: --folder DIR, with it")
    history.download_inputs(folder / "inputs", code)
    return code


def _printable(text: str) -> str:
    """The texts of a job must not give commands to the terminal."""
    return "".join(letter if letter.isprintable() else "\ufffd" for letter in text)


def _note(text: str) -> None:
    print(_printable(text), file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
