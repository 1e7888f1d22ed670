"""The gradients and the optimizers' tensors in the values of a state.

A restore loads them to the host, and copies them into the script's own. A model that fills its GPU
leaves no room for a second set. Any other tensor returns to the device that it came from.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any

Values = dict[str, Any]


def take_out(values: Values, optimizers: Container[str]) -> tuple[Values, Values]:
    """Returns the other values, and the large ones. It doesn't change `values`."""
    objects = dict(values["declared"]["objects"])
    states = {}
    for name, each in objects.items():
        if name in optimizers and "state" in each:
            states[name] = each["state"]
            objects[name] = {**each, "state": None}
    rest = {**values, "weights": None, "declared": {**values["declared"], "objects": objects}}
    return rest, {"weights": values["weights"], "optimizers": states}


def put_back(values: Values, large: Values) -> None:
    values["weights"] = large["weights"]
    for name, state in large["optimizers"].items():
        values["declared"]["objects"][name]["state"] = state
