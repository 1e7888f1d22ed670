"""Makes the state with which a shard returns to an elastic job (decision 0087).

The shard gets the position and the optimizers of a donor. It keeps its order of the data and its
files, and gets new random numbers. Each declared value has one source:

* the donor, if batches change it;
* else the shard itself, unless it has missed an evaluation.

A script is refused if batches change a value in which an evaluation has left something that only
this shard knows. Neither source would be right. Numbers always follow the rule, as after a skip.
"""

from __future__ import annotations

import numbers
import zlib
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

from .._tensors import torch_module
from .._trainer.island import Island
from ..errors import ScriptRefused
from ._declared import Declared
from ._generators import LOADERS, States

Values = dict[str, Any]
"""The part `values` of a rank's state."""
Checksums = dict[str, dict[Any, int]]
"""By kind of value, and by name."""
_KINDS = ("items", "objects")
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


def checksums(declared: Declared) -> Checksums:
    return {
        "items": {key: checksum(each) for key, each in declared.values.items.items()},
        "objects": {key: checksum(each.state_dict()) for key, each in declared.schedulers.items()},
    }


def baseline(
    round: int,
    declared: Declared,
    before: Checksums | None = None,
    earlier: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Describes the first state after an evaluation. It shows later what the batches change.

    before: from the sync before that evaluation.
    earlier: the baseline of the evaluation before.
    """
    now = checksums(declared)
    known = (earlier or {}).get("evaluated", {})
    evaluated = {
        kind: [
            key
            for key, each in now[kind].items()
            if key in known.get(kind, ()) or (before and before[kind].get(key) != each)
        ]
        for kind in _KINDS
    }
    return {
        "round": round,
        **{kind: dict(now[kind]) for kind in _KINDS},
        "after evaluation": now,
        "evaluated": evaluated,
        "first generators": _first_generators(declared),
    }


def note_changes(baseline: dict[str, Any], declared: Declared) -> None:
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
        self, shard: int, island: Island, declared: Declared, donor: Values, own: Values | None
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

    def check(self) -> None:
        """Raises ScriptRefused if a value has no right source."""
        if self._own is None or self.has_missed_evaluation:
            return
        own = self._own["baseline"]
        donor = self._donor["baseline"]
        for kind, values in _by_kind(self._donor).items():
            for key in own.get("evaluated", {}).get(kind, ()):
                of_donor = donor.get("after evaluation", {}).get(kind, {}).get(key)
                is_common = own["after evaluation"][kind][key] == of_donor
                is_number = isinstance(values.get(key), numbers.Number)
                if self._is_from_donor(kind, key) and not is_common and not is_number:
                    name = f"run.state[{key!r}]" if kind == "items" else f"`{key}`"
                    raise ScriptRefused(
                        f"batches change {name}, and evaluations change it differently in each "
                        "shard, so a shard that returns can't get it right: split it into a value "
                        "for the batches and one for the evaluations"
                    )

    def kept_names(self) -> list[str]:
        """Names the values that the shard doesn't get from the donor. Call it before `values`."""
        if self._own is None or self.has_missed_evaluation:
            return []
        own = _by_kind(self._own)
        keys = [key for kind in _KINDS for key in own[kind] if not self._is_from_donor(kind, key)]
        return [str(key) for key in keys if key != LOADERS]

    def _is_from_donor(self, kind: str, key: Any) -> bool:
        """Whether the donor's batches have changed a value since the last evaluation."""
        values = _by_kind(self._donor)[kind]
        return key in values and checksum(values[key]) != self._donor["baseline"][kind].get(key)

    def values(self) -> Values:
        donor = self._donor
        objects = donor["declared"]["objects"]
        objects[LOADERS] = self._own["declared"]["objects"].get(LOADERS, {}) if self._own else {}
        if self._own is not None and not self.has_missed_evaluation:
            for kind, values in _by_kind(self._own).items():
                kept = {key: it for key, it in values.items() if not self._is_from_donor(kind, key)}
                _by_kind(donor)[kind].update(kept)
            own = self._own["declared"]
            items = donor["declared"]["values"]["items"]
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

    def marks(self, donor: Mapping[int, States], own: Mapping[int, States]) -> dict[int, States]:
        """Returns the marks for a `Cursor`. With another order than before, the shard would use
        some rows twice.

        own: empty unless they are of the same pass.
        """
        return {0: own.get(0) or self._only_common(donor.get(0, {}))}

    def _only_common(self, states: States) -> States:
        return {name: state for name, state in states.items() if name in self._common}


def _first_generators(declared: Declared) -> dict[str, int]:
    return {name: checksum(state) for name, state in declared.first_generators.items()}


def _with_changes_of(donor: Mapping[str, Any], own: dict[str, Any]) -> dict[str, Any]:
    """Returns a shard's own baseline, in which it has noted the changes that it has missed."""
    for kind in _KINDS:
        own[kind].update({key: each for key, each in donor[kind].items() if each is _CHANGED})
    return own


def _by_kind(values: Values) -> dict[str, dict[Any, Any]]:
    declared = values["declared"]
    return {"items": declared["values"]["items"], "objects": declared["objects"]}
