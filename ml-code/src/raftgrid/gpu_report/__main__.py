"""The command line. Exit codes: 0 if all parts passed, 1 if not, and 2 if none could begin."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ..errors import RaftgridError
from . import _machine, _parts, _report
from ._verdict import Result

_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main(words: Sequence[str] | None = None) -> int:
    args = _parse(words)
    try:
        machine = _machine.find(args.rehearse, args.simulator, args.millions)
        args.output.touch()
    except (RaftgridError, OSError) as error:
        print(f"raftgrid.gpu_report: {error}", file=sys.stderr)
        return 2
    results = {name: Result("", "it was interrupted, or didn't begin") for name in _parts.PARTS}
    handlers = {number: signal.signal(number, _interrupt) for number in _SIGNALS}
    try:
        for name, part in _parts.PARTS.items():
            print(f"{name}: ", end="", flush=True)
            results[name] = _parts.run(part, machine)
            print("FAILED" if results[name].fault else "passed")
    except KeyboardInterrupt:
        pass
    finally:
        args.output.write_text(_report.render(machine, results), encoding="utf-8")
        for number, handler in handlers.items():
            signal.signal(number, handler)
    print(f"\nRead {args.output}, and paste it into an issue. Nothing was sent.")
    return int(any(result.fault for result in results.values()))


def _interrupt(*_: Any) -> None:
    for number in _SIGNALS:  # a second Ctrl-C would end the cleanup
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def _parse(words: Sequence[str] | None) -> argparse.Namespace:
    about = "Train with kills on one or two GPUs for about 30 minutes, and write a report."
    parser = argparse.ArgumentParser("python -m raftgrid.gpu_report", description=about)
    add = parser.add_argument
    add("--output", type=Path, default="gpu-report.md", metavar="FILE", help="default: %(default)s")
    add("--millions", type=int, metavar="N", help="parameters of the sync; default: 100 on a GPU")
    add("--rehearse", action="store_true", help="use no GPU; the report says so")
    add("--simulator", default="", metavar="MODULE", help="adds a PyTorch device to a rehearsal")
    args = parser.parse_args(words)
    if args.simulator and not args.rehearse:
        parser.error("--simulator needs --rehearse")
    if args.millions is not None and args.millions < 1:
        parser.error("--millions must be at least 1")
    return args


if __name__ == "__main__":
    sys.exit(main())
