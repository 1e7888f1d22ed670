"""Makes the state with which a shard returns to an elastic job (decision 0087).

It has the position, the optimizers and the schedulers of a donor. The shard keeps its order of the
data, its files, and the values that only evaluations change. It gets new random numbers.
"""

from __future__ import annotations

import zlib
from typing import Any, Dict, Mapping, Optional

import numpy as np
import torch

from .._tensors import torch_module
from .._trainer.island import Island
from ._declared import Declared
from ._generators import LOADERS, States

Values = Dict[str, Any]
"""The part `values` of a rank's state."""
_CHANGED = None
"""Replaces the checksum in a baseline when a batch has changed the value."""


def checksum(value: Any) -> int:
    """Reads all of a value that a state can have."""
    if isinstance(value, torch.Tensor):
        dense = torch_module.local(value).to_dense().cpu().flatten().contiguous()
        return checksum(dense.view(torch.uint8).numpy())
    if isinstance(value, np.ndarray):
        return zlib.crc32(value.tobytes())
    if isinstance(value, Mapping):
        return checksum(list(value.items()))
    if isinstance(value, (set, frozenset)):
        value = sorted(map(checksum, value))
    elif isinstance(value, (list, tuple)):
        value = list(map(checksum, value))
    return zlib.crc32(repr(value).encode())


def baseline(round: int, declared: Declared) -> Dict[str, Any]:
    """Describes the first state after an evaluation. It shows later what the batches change."""
    return {
        "round": round,
        "items": {key: checksum(each) for key, each in declared.values.items.items()},
        "objects": {key: checksum(each.state_dict()) for key, each in declared.schedulers.items()},
        "first generators": _first_generators(declared),
    }


def note_changes(baseline: Dict[str, Any], declared: Declared) -> None:
    """Call it for each later state. A cyclic value may be back at its baseline in one of them."""
    objects = {key: each.state_dict() for key, each in declared.schedulers.items()}
    for kind, values in ("items", declared.values.items), ("objects", objects):
        for key, first in baseline[kind].items():
            if first is not _CHANGED and checksum(values.get(key)) != first:
                baseline[kind][key] = _CHANGED


def without_tensors_of_training(values: Values) -> Values:
    """Frees what only the donor's state must have."""
    objects = values["declared"]["objects"]
    kept = [*values["baseline"]["objects"], LOADERS]
    values["declared"]["objects"] = {name: objects[name] for name in kept if name in objects}
    del values["weights"]
    return values


class Adoption:
    """All ranks must make it together.

    own: None if the shard has never taken part.
    """

    def __init__(
        self, shard: int, island: Island, declared: Declared, donor: Values, own: Optional[Values]
    ) -> None:
        self._shard = shard
        self._donor = donor
        self._own = own
        self.has_missed_evaluation = (
            own is None or own["baseline"]["round"] != donor["baseline"]["round"]
        )
        """The main shard never has."""
        self._first_generators = _first_generators(declared)
        common = self._first_generators.items() & donor["baseline"]["first generators"].items()
        self._common = dict(common)
        """The declared generators to which the script gives one seed in all shards."""
        states = {name: checksum(state) for name, state in donor["generators"].items()}
        of_ranks = island.gather(states)
        self._streams = {
            name: [each.get(name) for each in of_ranks].index(state)
            for name, state in states.items()
        }
        """Ranks that draw the same numbers in the donor do so here too."""

    def values(self) -> Values:
        donor = self._donor
        objects = donor["declared"]["objects"]
        objects[LOADERS] = self._own["declared"]["objects"].get(LOADERS, {}) if self._own else {}
        if self._own is not None and not self.has_missed_evaluation:
            own = self._own["declared"]
            items = donor["declared"]["values"]["items"]
            _keep_unchanged(own["values"]["items"], items, donor["baseline"]["items"])
            _keep_unchanged(own["objects"], objects, donor["baseline"]["objects"])
            donor["declared"]["values"]["made again"] += [
                key for key in own["values"]["made again"] if key in items
            ]
            donor["baseline"] = _with_changes_of(donor["baseline"], self._own["baseline"])
        donor["baseline"]["first generators"] = self._first_generators
        generators = self.reseeded(donor["generators"], donor["round"])
        return {**donor, "generators": generators, "metrics": {}}

    def reseeded(self, states: States, place: Any) -> States:
        """With the donor's random numbers, both shards could draw the same batches."""
        seeds = {
            name: checksum([self._shard, self._streams.get(name), name, place]) for name in states
        }
        return {**seeds, **self._only_common(states)}

    def marks(self, donor: Mapping[int, States], own: Mapping[int, States]) -> Dict[int, States]:
        """Returns the marks for a `Cursor`. With another order than before, the shard would use
        some rows twice.

        own: empty unless they are of the same pass.
        """
        return {0: own.get(0) or self._only_common(donor.get(0, {}))}

    def _only_common(self, states: States) -> States:
        return {name: state for name, state in states.items() if name in self._common}


def _first_generators(declared: Declared) -> Dict[str, int]:
    return {name: checksum(state) for name, state in declared.first_generators.items()}


def _with_changes_of(donor: Mapping[str, Any], own: Dict[str, Any]) -> Dict[str, Any]:
    """Returns a shard's own baseline, in which it has noted the changes that it has missed."""
    for kind in "items", "objects":
        own[kind].update({key: each for key, each in donor[kind].items() if each is _CHANGED})
    return own


def _keep_unchanged(own: Mapping[Any, Any], donor: Dict[Any, Any], base: Mapping[Any, int]) -> None:
    """A three-way merge into `donor`. Only the main shard may know the best accuracy so far."""
    for key, value in own.items():
        if key not in donor or checksum(donor[key]) == base.get(key):
            donor[key] = value
