"""The flags of a module that its `state_dict` lacks: `requires_grad` and `training`."""

from __future__ import annotations

from typing import Any, Dict, List, Optional

from ..errors import RaftgridError


class Flags:
    """Makes the flags a part of the shard's state. Otherwise a layer that the loop unfreezes in one
    shard would train too early in the next shard of the same process."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._owners = {"requires_grad": list(model.parameters()), "training": list(model.modules())}
        self._initial = self._read()
        self._at_last_update: Optional[Dict[str, List[bool]]] = None

    def state_dict(self) -> Dict[str, List[bool]]:
        """Omits unchanged flags, because a step without state saves an upload."""
        changed = {name: values for name, values in self._read().items() if values != self._initial[name]}
        if not self._model.training:
            # An evaluation has set these flags, and it may not run in every process.
            changed.pop("training", None)
        return changed

    def load_state_dict(self, state: Dict[str, List[bool]]) -> None:
        for name, values in {**self._initial, **state}.items():
            for owner, value in zip(self._owners[name], values):
                setattr(owner, name, value)

    def check_update(self, may_change: bool) -> None:
        """Raises RaftgridError if the flags differ from those of the last update. With `may_change`,
        only the mode of the whole model must be the same."""
        now = self._read()
        before, self._at_last_update = self._at_last_update or now, now
        if now["training"][0] != before["training"][0]:
            raise RaftgridError(
                "the model is in evaluation mode for only some updates: "
                "call model.train() before the loop and after each validation"
            )
        if now != before and not may_change:
            raise RaftgridError(
                "the loop freezes or unfreezes a layer, and processes would do so at different updates: "
                "choose the update with run.global_step"
            )

    def _read(self) -> Dict[str, List[bool]]:
        return {name: [getattr(owner, name) for owner in owners] for name, owners in self._owners.items()}
