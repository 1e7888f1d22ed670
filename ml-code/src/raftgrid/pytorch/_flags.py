"""The flags of a module that its `state_dict` lacks: `requires_grad` and `training`."""

from __future__ import annotations

from typing import Any, Dict, List, Optional

from ..errors import RaftgridError


class Flags:
    """Makes the flags a part of the shard's state. Otherwise a layer that the loop unfreezes in one
    shard would train too early in the next shard of the same process."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._owners = {
            "requires_grad": list(model.parameters()),
            # A module of `torch.jit.freeze` has no mode.
            "training": [each for each in model.modules() if hasattr(each, "training")],
        }
        self._initial = self._read()
        self._at_last_update: Optional[Dict[str, List[bool]]] = None
        self._round = -1
        self._of_first_shard: Dict[int, bytes] = {}
        """The flags at each update of the first step that this process computed in `_round`."""

    def state_dict(self) -> Dict[str, List[bool]]:
        """Omits unchanged flags, because a step without state saves an upload."""
        now = self._read()
        if self._at_last_update and not self._model.training:
            # An evaluation has set these flags, and it may not run in every process.
            now["training"] = self._at_last_update["training"]
        return {name: values for name, values in now.items() if values != self._initial[name]}

    def load_state_dict(self, state: Dict[str, List[bool]]) -> None:
        for name, values in {**self._initial, **state}.items():
            for owner, value in zip(self._owners[name], values):
                setattr(owner, name, value)

    def check_update(self, round: int, update: int, may_change: bool) -> None:
        """Raises RaftgridError if the flags seem to follow a counter of this process.

        update: its number within the step.
        may_change: whether the flags of layers may differ from those of the last update.
        """
        now = self._read()
        before, self._at_last_update = self._at_last_update or now, now
        if now["training"][0] != before["training"][0]:
            raise RaftgridError(
                "the model is in evaluation mode for only some updates: "
                "call model.train() before the loop and after each validation"
            )
        if round != self._round:
            self._round, self._of_first_shard = round, {}
        packed = b"".join(map(bytes, now.values()))
        shards_differ = self._of_first_shard.setdefault(update, packed) != packed
        if shards_differ or (now != before and not may_change):
            raise RaftgridError(
                "the loop freezes or unfreezes a layer, but not at the same update in all shards: do it before "
                "the loop, or under `if run.global_step == N`; note that model.train() unfreezes batch norms"
            )

    def _read(self) -> Dict[str, List[bool]]:
        return {name: [getattr(owner, name) for owner in owners] for name, owners in self._owners.items()}
