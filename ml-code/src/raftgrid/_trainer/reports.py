"""JSON of what a script reports: metrics and results.

A report never decides whether the work behind it counts. So everything that a script may have is
converted, and what is too large is left out with a warning.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .._common.redaction import TASK_SECRETS
from .._generated.wire_limits import METRICS_BYTES_MAX, METRICS_MAX, RESULT_BYTES_MAX

_WHOLE_RESULT = "raftgrid-result.json"
"""The worker keeps the files that a script writes."""
_log = logging.getLogger("raftgrid")


def metrics_json(metrics: Mapping[str, Any]) -> str:
    """Returns metrics as JSON. Numbers that aren't finite become null. Leaves out the last metrics
    if they are too many or too large. Raises TypeError for a value that isn't a number."""
    if not hasattr(metrics, "items"):
        raise TypeError(
            f'metrics is a {type(metrics).__name__}, it must be a dict, for example {{"loss": 0.5}}'
        )
    numbers = {
        TASK_SECRETS.text(str(name)): _number(name, value) for name, value in metrics.items()
    }
    kept = _dump(numbers)
    if len(numbers) <= METRICS_MAX and len(kept) <= METRICS_BYTES_MAX:
        return kept
    names: list[str] = []
    size = 2
    for name, value in numbers.items():
        size += len(_dump({name: value})) - 1
        if len(names) == METRICS_MAX or size > METRICS_BYTES_MAX:
            break
        names.append(name)
    _log.warning(
        "%d of %d metrics are left out: a step can have %d metrics and %d bytes of JSON",
        len(numbers) - len(names),
        len(numbers),
        METRICS_MAX,
        METRICS_BYTES_MAX,
    )
    return _dump({name: numbers[name] for name in names})


def result_json(values: Mapping[str, Any]) -> str:
    """Returns a result as JSON. Numbers that aren't finite become null, arrays become lists, and
    keys become text. If there is too much, only a file has the largest values. Raises TypeError for
    a value that JSON doesn't have."""
    plain: dict[str, Any] = _plain(dict(values))
    sizes = {name: len(_dump({name: value})) - 1 for name, value in plain.items()}
    total = 1 + sum(sizes.values())
    left_out: list[str] = []
    for name in sorted(sizes, key=lambda name: -sizes[name]):
        if total <= RESULT_BYTES_MAX:
            break
        total -= sizes[name]
        left_out.append(name)
    if left_out:
        Path(_WHOLE_RESULT).write_text(_dump(plain), encoding="utf-8")
        _log.warning(
            "the result has no `%s`%s: results can have %d bytes of JSON; the file %s has all",
            left_out[0],
            f" and {len(left_out) - 1} others" if len(left_out) > 1 else "",
            RESULT_BYTES_MAX,
            _WHOLE_RESULT,
        )
    return _dump({name: value for name, value in plain.items() if name not in left_out})


_not_finite: set[str] = set()
"""Metrics for which a warning was logged."""


def _number(name: Any, value: Any) -> Any:
    if hasattr(value, "detach"):  # PyTorch warns if a tensor with a gradient becomes a number
        value = value.detach()
    try:
        number = float(value)
    except (TypeError, ValueError) as error:
        raise TypeError(
            f"metric `{name}` is a {type(value).__name__}, it must be a number"
        ) from error
    if math.isfinite(number):
        return number
    if str(name) not in _not_finite:
        _not_finite.add(str(name))
        _log.warning(
            "metric `%s` is %s: such values are left out of the mean of a round", name, number
        )
    return None


def _plain(value: Any) -> Any:
    """Returns the value with the types of JSON."""
    if hasattr(value, "tolist"):  # NumPy, PyTorch and JAX
        value = value.tolist()
    if isinstance(value, Mapping):
        return {str(_plain(key)): _plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_plain(item) for item in value]
    if isinstance(value, float):
        return float(value) if math.isfinite(value) else None
    if value is None or isinstance(value, (bool, int, str)):
        return value
    raise TypeError(
        f"a {type(value).__name__} can't be a result: use numbers, text, lists, dicts and arrays"
    )


def _dump(values: Any) -> str:
    # ASCII only, so that the length is the number of bytes.
    return json.dumps(values, sort_keys=True, separators=(",", ":"), allow_nan=False)
