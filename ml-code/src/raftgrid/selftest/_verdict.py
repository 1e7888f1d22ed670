"""Compares the records of two runs."""

from __future__ import annotations

import math

from ._record import FIRST_MODEL, PUSH, Place, Record

Records = dict[Place, Record]
_TENSORS_SHOWN = 5
_ROUNDING_MAX = 0.01
"""A larger distance isn't from the order of a sum, even in bfloat16."""
_TOLERANCE_MARGIN = 4
_TOLERANCE_MAX = 0.1
_SEEDS = "seed each generator from step.seed, and keep nothing of one shard for the next"


def first_difference(first: Records, second: Records) -> Place | None:
    for place in sorted({*first, *second}):
        if place not in first or place not in second or not first[place].equals(second[place]):
            return place
    return None


def describe_equal(records: Records, reversed_rounds: int) -> list[str]:
    steps = sum(place.update == PUSH for place in records)
    counts = (
        "the first model, "
        f"{_count(len(records) - 1 - steps, 'update')} and {_count(steps, 'complete step')}"
    )
    if reversed_rounds:
        order = (
            f"The second run computed the shards of {_count(reversed_rounds, 'round')} "
            "in reverse order."
        )
    else:
        order = (
            "State that leaks between shards wasn't tested: "
            "that needs 2 shards, and the --seconds for a round."
        )
    return [f"equal bits: {counts}, up to {max(records)}", order]


def describe_difference(first: Records, second: Records, place: Place) -> list[str]:
    head = f"different bits: the first difference is in {place}"
    if place not in first or place not in second:
        which = "first" if place in first else "second"
        return [
            head,
            f"Only the {which} run got there.",
            f"hint: let no decision depend on the time, {_SEEDS}",
        ]
    own = first[place]
    other = second[place]
    distances = own.distances(other)
    if not distances:
        what = (
            "The frozen tensors differ."
            if place == FIRST_MODEL
            else "The weight or the encoding differs."
        )
        return [head, what, f"hint: {_hint(first, second, place, math.inf)}"]
    distance = own.distance(other)
    farthest = sorted(distances, key=lambda name: -distances[name])[:_TENSORS_SHOWN]
    total = _count(len({*own.tensors, *other.tensors}), "tensor")
    return [
        head,
        f"It is in {len(distances)} of {total}. The relative L2 distance is about {distance:.1e}. "
        "The largest ones:",
        *(f"  {distances[name]:.1e}  {name}" for name in farthest),
        f"hint: {_hint(first, second, place, distance)}",
    ]


def _hint(first: Records, second: Records, place: Place, distance: float) -> str:
    if place == FIRST_MODEL:
        return "make the model from job.seed, for example after torch.manual_seed(job.seed)"
    if distance > _ROUNDING_MAX:
        return f"this is more than rounding: {_SEEDS}"
    cause = "this looks like a kernel that adds in any order"
    # Only the steps of this round began with equal models, as those that the audit compares do.
    pushes = [
        each
        for each in first
        if each in second and each.round == place.round and each.update == PUSH
    ]
    largest = max((first[each].distance(second[each]) for each in pushes), default=0.0)
    if not largest:
        return (
            f"{cause}, but no complete step differs: "
            "to get a tolerance, raise --seconds or --rounds"
        )
    grown = f"{cause}, and complete steps differ by up to {largest:.1e}"
    if largest * _TOLERANCE_MARGIN > _TOLERANCE_MAX:
        return (
            f"{grown}, which is too much for a tolerance: "
            "replace the kernel, or use fewer updates in a round"
        )
    tolerance = 10.0 ** math.ceil(math.log10(largest * _TOLERANCE_MARGIN))
    return f"{grown}: replace the kernel, or use `gridctl train --tolerance {tolerance:g}`"


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
