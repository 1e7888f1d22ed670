"""The GPUs to use, and the facts that a report may have."""

from __future__ import annotations

import os
import platform
import subprocess
from typing import Any, NamedTuple

import raftgrid

from ..client import _gridctl
from ..errors import RaftgridError

_QUERY_TIMEOUT_S = 30


class Machine(NamedTuple):
    gpus: list[str]
    """One or two UUIDs, and none in a rehearsal. They are private."""
    facts: dict[str, str]
    millions: int
    """Of parameters, in the measured sync."""
    simulator: str = ""
    """The module that adds a device to PyTorch in a rehearsal."""


def find(is_rehearsal: bool, simulator: str, millions: int | None) -> Machine:
    """Raises RaftgridError if PyTorch, gridctl or a GPU is missing."""
    try:
        import torch
    except ImportError as error:
        raise RaftgridError(f"failed to import PyTorch: {error}; try: pip install torch") from None
    if not is_rehearsal and not (torch.version.cuda and torch.cuda.is_available()):
        raise RaftgridError(
            f"PyTorch {torch.__version__} finds no NVIDIA GPU; "
            "try: nvidia-smi, a PyTorch with CUDA, or --rehearse for a run without a GPU"
        )
    facts = {
        "raftgrid": f"{raftgrid.__version__}, {_ask(_gridctl.program(), '--version')}",
        "Python": platform.python_version(),
        "PyTorch": str(torch.__version__),
        "system": f"{platform.machine()}, {len(os.sched_getaffinity(0))} cores",
    }
    if is_rehearsal:
        return Machine([], {**facts, "GPU": "none"}, millions or 2, simulator)
    cards = [torch.cuda.get_device_properties(at) for at in range(torch.cuda.device_count())]
    # A shard can move after a kill, and another model of GPU would give other bits.
    cards = [card for card in cards if card.name == cards[0].name][:2]
    gpus = ["GPU-" + str(card.uuid).removeprefix("GPU-") for card in cards]
    return Machine(gpus, {**facts, **_gpu_facts(torch, cards[0], gpus)}, millions or 100)


def _gpu_facts(torch: Any, card: Any, gpus: list[str]) -> dict[str, str]:
    query = ["nvidia-smi", f"--id={gpus[0]}", "--format=csv,noheader"]
    has_nccl = torch.distributed.is_available() and torch.distributed.is_nccl_available()
    return {
        "GPU": f"{len(gpus)} x {card.name}, {card.total_memory / 2**30:.0f} GiB",
        "compute capability": f"{card.major}.{card.minor}",
        "compute mode": _ask(*query, "--query-gpu=compute_mode"),
        "driver": _ask(*query, "--query-gpu=driver_version"),
        "CUDA": str(torch.version.cuda),
        "NCCL": ".".join(map(str, torch.cuda.nccl.version())) if has_nccl else "none",
    }


def _ask(*command: str) -> str:
    try:
        return subprocess.check_output(command, text=True, timeout=_QUERY_TIMEOUT_S).strip()
    except (OSError, subprocess.SubprocessError):
        return "unknown"
