"""The Markdown of a report."""

from __future__ import annotations

from collections.abc import Mapping

from ._machine import Machine
from ._scrubber import scrub
from ._verdict import Result

_FAULT_LINES_MAX = 24
_LINE_CHARS_MAX = 400
_REHEARSAL = """\
> **REHEARSAL: NO GPU WAS USED.** This report says nothing about CUDA, NCCL, bfloat16, pinned
> memory, the kernels of a GPU or its speed. The workers offered GPUs that don't exist.
"""
_ON_SIMULATOR = "> DDP ran on the CPU. The other parts ran on a device that the CPU simulates.\n"
_ON_CPU = "> All parts ran on the CPU, so raftgrid copied nothing from or to a device.\n"
_KILLS = "The first three compare a calm job with one that loses its leader and a worker."


def render(machine: Machine, results: Mapping[str, Result]) -> str:
    passed = sum(not result.fault for result in results.values())
    lines = ["# raftgrid GPU report", ""]
    if not machine.gpus:
        lines.append(_REHEARSAL + (_ON_SIMULATOR if machine.simulator else _ON_CPU))
    lines += [f"**{passed} of {len(results)} parts passed.** {_KILLS}", ""]
    lines += ["| part | result | details |", "|---|---|---|"]
    for name, result in results.items():
        lines.append(
            f"| {name} | {'**FAILED**' if result.fault else 'passed'} | {result.summary} |"
        )
    lines += ["", "| machine | |", "|---|---|"]
    lines += [f"| {name} | {value} |" for name, value in machine.facts.items()]
    for name, result in results.items():
        if result.fault:
            lines += ["", f"## Failed: {name}", "", "```", _excerpt(result.fault), "```"]
    return "\n".join(lines) + "\n"


def _excerpt(fault: str) -> str:
    """Scrubs first, because a cut could hide a secret from the patterns."""
    lines = [line[:_LINE_CHARS_MAX] for line in scrub(fault).splitlines() if line.strip()]
    if len(lines) > _FAULT_LINES_MAX:
        lines[_FAULT_LINES_MAX // 2 : -_FAULT_LINES_MAX // 2] = ["…"]
    return "\n".join(lines).replace("```", "'''")
