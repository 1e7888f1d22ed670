"""Refuses a model that can't fit the memory of its trainer, before the first step."""

from __future__ import annotations

from pathlib import Path

from ..errors import RaftgridError

_COPIES = 2
"""A push needs the model before the step, and the file of the gradient."""


def check(model_bytes: int, root: Path = Path("/")) -> None:
    """Raises RaftgridError if the copies for a push exceed the limit. It passes where /proc is
    missing."""
    limit = _limit_bytes(root)
    used = _sizes(root / "proc/self/status").get("RssAnon", 0)
    if limit is not None and used + _COPIES * model_bytes > limit:
        raise RaftgridError(
            f"the job doesn't fit the memory: this process uses {used / 1e9:.2f} GB, "
            f"and a step needs at least {_COPIES * model_bytes / 1e9:.2f} GB more for a model of "
            f"{model_bytes / 1e9:.2f} GB, but the limit is {limit / 1e9:.2f} GB; "
            "give the task more memory, or freeze parameters, as LoRA does"
        )


def _limit_bytes(root: Path) -> int | None:
    """Returns the memory of the machine with its swap, or the lowest limit of this process's
    cgroups."""
    machine = _sizes(root / "proc/meminfo")
    limits = [machine["MemTotal"] + machine.get("SwapTotal", 0)] if "MemTotal" in machine else []
    for line in _read(root / "proc/self/cgroup").splitlines():
        if line.startswith("0::/"):
            group = Path(line[4:])
            texts = [
                _read(root / "sys/fs/cgroup" / each / "memory.max").strip()
                for each in (group, *group.parents)
            ]
            limits += [int(text) for text in texts if text.isdigit()]
    return min(limits, default=None)


def _sizes(path: Path) -> dict[str, int]:
    """Reads lines such as "MemTotal: 7 kB", and returns bytes."""
    lines = (line.split() for line in _read(path).splitlines())
    return {words[0].rstrip(":"): 1024 * int(words[1]) for words in lines if words[2:] == ["kB"]}


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
