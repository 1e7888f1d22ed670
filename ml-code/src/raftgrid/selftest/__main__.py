"""Runs a script twice without a cluster, and says whether it gives equal bits."""

from __future__ import annotations

import argparse
import contextlib
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from ..errors import RaftgridError
from . import _recorder, _verdict
from ._folder import Folder
from ._record import FIRST_MODEL, PUSH, Place
from ._recorder import Plan, Recording

# A worker sets the same: see `add_training` in crates/worker/worker/src/process/environment.rs.
REPRODUCIBLE = {"PYTHONHASHSEED": "0", "CUBLAS_WORKSPACE_CONFIG": ":4096:8"}
THREADS = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "NUMEXPR_NUM_THREADS")
_NOT_INHERITED = ("RAFTGRID_TASK_API", "RAFTGRID_PRIVATE")


def main(argv: Sequence[str] | None = None) -> int:
    """Returns 0 for equal bits, 1 for a difference, 2 if it can't tell, and 130 after Ctrl-C.
    Raises SystemExit if an argument is invalid."""
    options = _parse(sys.argv[1:] if argv is None else argv)
    try:
        return _compare(options)
    except (RaftgridError, OSError) as error:
        print(f"raftgrid.selftest: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m raftgrid.selftest",
        usage="%(prog)s [FLAGS] SCRIPT [-- ARGUMENTS]",
        description=__doc__,
    )
    add = parser.add_argument
    add("script", metavar="SCRIPT", type=Path, help="a script for `gridctl train`")
    add(
        "--folder",
        metavar="DIR",
        type=Path,
        help="it starts in a copy of this folder (default: the script's)",
    )
    add(
        "--original",
        metavar="SCRIPT",
        type=Path,
        help="with Run or a callback: the script before the port, which one shard must equal",
    )
    add("--shards", metavar="N", type=int, default=2, help="parts of the data (default: 2)")
    add(
        "--rounds",
        metavar="N",
        type=int,
        default=10,
        help="job.rounds(): compare at most N rounds (default: 10)",
    )
    add(
        "--seconds",
        metavar="N",
        type=float,
        default=15,
        help="job.rounds(): the first run trains so long (default: 15)",
    )
    add(
        "--platform",
        choices=["mixed", "same", "portable", "any"],
        default="mixed",
        help="that of the job (default: mixed)",
    )
    end = argv.index("--") if "--" in argv else len(argv)
    options = parser.parse_args(argv[:end])
    if min(options.shards, options.rounds) < 1:
        parser.error("--shards and --rounds must be at least 1")
    if not options.script.is_file():
        parser.error(f"script {options.script} does not exist")
    options.arguments = argv[end + 1 :]
    options.script = options.script.parent.resolve() / options.script.name
    options.folder = (options.folder or options.script.parent).resolve()
    if not options.script.is_relative_to(options.folder):
        parser.error(f"script {options.script} isn't in folder {options.folder}")
    return options


def _compare(options: argparse.Namespace) -> int:
    folder = Folder(options.folder)
    with tempfile.TemporaryDirectory(prefix="raftgrid-selftest-") as temporary:
        plan = Plan(Place(options.rounds - 1, options.shards - 1, PUSH), options.seconds)
        first = _run("first", plan, options, folder, Path(temporary))
        if first.has_pinned_shards:
            return _check_loop(options, folder, Path(temporary))
        if options.original:
            raise RaftgridError("--original needs a script with raftgrid.Run or a callback")
        if not first.records:
            raise RaftgridError(
                "the script has made no model with raftgrid: "
                "use raftgrid.Run, or call job.init_model"
            )
        last = max(first.records)
        if last == FIRST_MODEL:
            raise RaftgridError(
                "the script has ended before its first step: loop over its batches, or job.rounds()"
            )
        # The rest of an incomplete round may take long, so it keeps its order.
        complete_rounds = last.round + (last == Place(last.round, options.shards - 1, PUSH))
        plan = Plan(last, reversed_rounds=complete_rounds if options.shards > 1 else 0)
        second = _run("second", plan, options, folder, Path(temporary))
    place = _verdict.first_difference(first.records, second.records)
    if place is None:
        lines = _verdict.describe_equal(first.records, plan.reversed_rounds)
    else:
        lines = _verdict.describe_difference(first.records, second.records, place)
    print(*lines, f"fingerprint: {first.fingerprint}", sep="\n")
    return 0 if place is None else 1


def _check_loop(options: argparse.Namespace, folder: Folder, temporary: Path) -> int:
    from . import _loop_checks  # it needs PyTorch

    processes = []  # `subprocess` would reap one that is no longer referenced

    def launch(script: Path, copy: Path, variables: dict[str, str]) -> int:
        folder.copy_to(copy)
        if script.is_relative_to(options.folder):
            script = copy / script.relative_to(options.folder)
        processes.append(_start([script], options, copy, variables))
        return processes[-1].pid

    port = partial(launch, options.script)
    verdicts = [_loop_checks.compare_with_kills(temporary, port, options.shards)]
    if options.original:
        original = partial(launch, options.original.resolve())
        verdicts.append(_loop_checks.compare_with_original(temporary, port, original))
    for verdict in verdicts:
        print(*verdict.lines, sep="\n")
    return 0 if all(verdict.is_equal for verdict in verdicts) else 1


def _start(
    words: Sequence[str | Path],
    options: argparse.Namespace,
    copy: Path,
    variables: dict[str, str],
) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, *words, *options.arguments],
        cwd=copy,
        env={**_environment(options, copy), **variables},
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        start_new_session=True,
    )


def _run(
    which: str, plan: Plan, options: argparse.Namespace, folder: Folder, temporary: Path
) -> Recording:
    """The script's output goes to stderr."""
    copy = temporary / "folder"
    plan_file = temporary / "plan"
    result = temporary / which
    note = f"{which} run, in a copy of {options.folder}; files outside of it aren't protected"
    print(f"raftgrid.selftest: {note}", file=sys.stderr, flush=True)
    shutil.rmtree(copy, ignore_errors=True)
    folder.copy_to(copy)
    plan_file.write_bytes(pickle.dumps(plan))
    script = copy / options.script.relative_to(options.folder)
    code = f"from {_recorder.__name__} import main; main()"
    process = _start(["-c", code, plan_file, result, script], options, copy, {})
    try:
        status = process.wait()
    finally:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)  # also the workers of its loaders
    if status or not result.exists():
        how = f"signal {-status}" if status < 0 else f"exit code {status}"
        raise RaftgridError(
            f"the script failed in the {which} run, with {how}: see its output above"
        )
    recording: Recording = pickle.loads(result.read_bytes())
    return recording


def _environment(options: argparse.Namespace, folder: Path) -> dict[str, str]:
    found = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
    found.update(
        REPRODUCIBLE, RAFTGRID_PLATFORM=options.platform, RAFTGRID_NUM_SHARDS=str(options.shards)
    )
    if options.platform == "portable":
        found.update(dict.fromkeys(THREADS, "1"), MKL_CBWR="COMPATIBLE")
    inherited = [
        os.path.abspath(part) for part in found.get("PYTHONPATH", "").split(os.pathsep) if part
    ]
    return {
        **found,
        "PYTHONPATH": os.pathsep.join([str(folder), *inherited]),
        "PYTHONUNBUFFERED": "1",
    }


if __name__ == "__main__":
    sys.exit(main())
