"""The weighted mean of gradients and of metrics, with the same bits as the crate `aggregation`.

For each element, in the order of the shards::

    sum = -0
    sum = sum + w * g    for each gradient g with weight w
    mean = sum / W       W is the sum of the weights

All is computed in float64, and the mean is then rounded to the dtype of the tensor. NumPy rounds
after each operation, so there are no fused ones.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np

from .._generated.wire_limits import METRICS_BYTES_MAX, METRICS_MAX
from .._tensors.tensor_file import Params

ALGORITHM_ID = "raftgrid/weighted-mean-f64-shard-order/3"


def weighted_mean(contributions: Iterable[tuple[float, Params]]) -> Params:
    """Returns the mean of gradients, which are given with their weights in the order of the shards.
    They have the same names, shapes and dtypes."""
    sums: Params = {}
    dtypes = {}
    weight_sum = 0.0
    for weight, grads in contributions:
        weight = effective_weight(weight)
        with np.errstate(all="ignore"):
            for name, grad in grads.items():
                sums[name] = sums.get(name, -0.0) + grad.astype(np.float64) * weight
                dtypes[name] = grad.dtype
        weight_sum += weight
    with np.errstate(all="ignore"):
        return {
            name: np.asarray(total / weight_sum).astype(dtypes[name])
            for name, total in sums.items()
        }


def effective_weight(weight: float) -> float:
    """Returns the weight, or 1 instead of 0. Raises ValueError if it is negative or not finite."""
    if not math.isfinite(weight) or weight < 0.0:
        raise ValueError(f"the weight is {weight}: it must be finite and not negative")
    return float(weight) or 1.0


def mean_metrics(contributions: Sequence[tuple[float, str]]) -> dict[str, float]:
    """Returns the weighted mean of each metric over the gradients that have it.

    contributions: weight and metrics of each gradient, in the order of the shards. The metrics are
        a JSON object. Values that aren't finite numbers are ignored.
    """
    sums: dict[str, list[float]] = {}
    for weight, text in contributions:
        try:
            metrics: Any = json.loads(text) if len(text.encode()) <= METRICS_BYTES_MAX else None
            weight = effective_weight(weight)
        except ValueError:
            continue
        for name, value in sorted(metrics.items()) if isinstance(metrics, dict) else ():
            if (
                isinstance(value, bool)
                or not isinstance(value, (int, float))
                or not math.isfinite(value)
            ):
                continue
            entry = sums.setdefault(name, [0.0, 0.0])
            entry[0] += weight * float(value)
            entry[1] += weight
    means = {name: total / weight_sum for name, (total, weight_sum) in sorted(sums.items())}
    return dict([(name, mean) for name, mean in means.items() if math.isfinite(mean)][:METRICS_MAX])
