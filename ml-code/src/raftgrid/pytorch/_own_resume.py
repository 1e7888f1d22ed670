"""Notices a script that resumes from a snapshot of its own.

Without `Run.epochs`, a new process finds its place by counting passes over `Run.batches`. A script
that skips its finished epochs too would skip them twice, and complete the job too early.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Any

import torch

from .._common.limits import REMEMBERED_PASSES, SKETCHED_VALUES
from .._tensors import gpu_copies, torch_module
from ..errors import ScriptRefused

ADVICE = "loop over run.epochs(count), and remove the script's own resume"
_loads: list[None] = []
"""Has an item for each `load_state_dict`. A copy or a pickle of the model takes the hook along, so
that must be a plain function."""


class OwnResume:
    """Remembers the model after each pass. A new process can have one of these before its loop only
    if the script has loaded it. Make it before the job's model is loaded."""

    def __init__(self, module: Any) -> None:
        self._module = module
        self._given = _checksum(module)
        self._restored: int | None = None
        self._first = self._given
        """What the first process of the shard has given."""
        self._after_passes: list[int] = []
        self._has_first_loaded: bool | None = None
        """Whether that process has loaded a model between `Run` and its loop."""
        self._hooks = [
            each.register_load_state_dict_post_hook(_note_load)
            for each in module.modules()
            if not isinstance(each, torch.jit.ScriptModule)
        ]

    def note_first_loop(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()
        if self._has_first_loaded is None:
            self._has_first_loaded = bool(_loads)

    def note_restored(self) -> None:
        self._restored = _checksum(self._module)

    def note_end_of_pass(self) -> None:
        self._after_passes.append(_checksum(self._module))
        del self._after_passes[:-REMEMBERED_PASSES]

    def check(self) -> None:
        """Call it where a new process would skip its first pass. Raises ScriptRefused."""
        loaded = {self._given} | ({_checksum(self._module)} - {self._restored})
        # The file may have the restored model, which no checksum shows.
        has_loaded_more = bool(_loads) and not self._has_first_loaded
        if has_loaded_more or (loaded - {self._first}) & set(self._after_passes):
            raise ScriptRefused(
                "the script has loaded the model of a finished epoch, and run.batches would skip "
                f"the finished epochs again: {ADVICE}"
            )

    def state_dict(self) -> dict[str, Any]:
        return {
            "first": self._first,
            "after passes": self._after_passes,
            "has first loaded": self._has_first_loaded,
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        self._first = state["first"]
        self._after_passes = list(state["after passes"])
        self._has_first_loaded = state.get("has first loaded", self._has_first_loaded)


def _note_load(*_: Any) -> None:
    _loads.append(None)


def _checksum(module: Any) -> int:
    """Reads the first values that this rank has of each trained parameter."""
    torch_module.reshard(module)
    trained = [torch_module.local(each) for each in module.parameters() if each.requires_grad]
    plain = [each for each in trained if not torch_module.inner_tensors(each)]
    with gpu_copies.Batch() as batch:
        samples = [batch.to_host(it.flatten()[:SKETCHED_VALUES], torch.float32) for it in plain]
    return zlib.crc32(b"".join(each.numpy().tobytes() for each in samples))
