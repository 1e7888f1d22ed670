"""Wraps the loops of Flower's strategies: to fix the order of results, and to see the final
arrays."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from flwr.app import ArrayRecord, Context
from flwr.compat.common.recorddict_compat import parameters_to_arrayrecord
from flwr.server import server as legacy
from flwr.server.workflow.constant import MAIN_PARAMS_RECORD
from flwr.serverapp.strategy import Strategy


def order_legacy_results() -> None:
    """The legacy server takes its results from a set of futures. Their order changes from run to
    run, and a sum of three floats depends on that order."""

    def by_node(outcome: Any, *_: Any) -> None:
        outcome[0].sort(key=lambda result: result[0].node_id)

    _after(legacy, "fit_clients", by_node)
    _after(legacy, "evaluate_clients", by_node)


class FinalArrays:
    """Remembers the arrays of the strategy that finished last. Flower has no place for them."""

    def __init__(self) -> None:
        self._arrays: ArrayRecord | None = None
        _after(Strategy, "start", self._keep_result)
        _after(legacy.Server, "fit", self._keep_parameters)

    def _keep_result(self, result: Any, *_: Any) -> None:
        self._arrays = result.arrays

    def _keep_parameters(self, _: Any, server: Any, *__: Any) -> None:
        self._arrays = parameters_to_arrayrecord(server.parameters, keep_input=True)

    def get(self, context: Context) -> ArrayRecord | None:
        """A workflow keeps its arrays in the state."""
        return self._arrays or context.state.array_records.get(MAIN_PARAMS_RECORD)


def _after(owner: Any, name: str, then: Callable[..., None]) -> None:
    """Calls `then` after each call of a function, with its result and positional arguments."""
    function = getattr(owner, name)

    @functools.wraps(function)
    def wrapped(*args: Any, **kwargs: Any) -> Any:
        result = function(*args, **kwargs)
        then(result, *args)
        return result

    setattr(owner, name, wrapped)
