"""Refuses a script with `job.rounds()` that computes its gradients from an old model."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from .._script import checks
from .._tensors import pytree
from ..errors import ScriptRefused


class ModelUse:
    """What a script has done with the models of its job."""

    def __init__(self) -> None:
        self._version: int | None = None
        """Of the model that the script got last."""
        self._first_leaf: Callable[[], Any] = lambda: None
        """Of the parameters of `init_model`, as long as the script has them."""
        self._needs_returned_tree = False

    def note_first(self, params: Any, is_model_of_job: bool) -> None:
        self._version = 0 if is_model_of_job else None
        leaf = pytree.first_leaf(params)
        can_be_watched = type(leaf).__weakrefoffset__ != 0
        self._first_leaf = weakref.ref(leaf) if can_be_watched else lambda: params

    def note_load(self, version: int, params: Any) -> None:
        """params: the argument of the script, after the load."""
        self._version = version
        self._needs_returned_tree = bool(pytree.fixed_leaves(params))

    def check(self, version: int) -> None:
        """Raises ScriptRefused. Call it before a push.

        A script that has dropped its parameters, and loads none, has no model. What it pushes
        doesn't depend on one, as with statistics of data.
        """
        if self._version != version and self._first_leaf() is not None:
            raise ScriptRefused(
                f"the script pushes in round {version}, but hasn't loaded that round's model: "
                "call step.load(params) at the start of each step"
            )
        if self._needs_returned_tree:
            checks.check_loads_are_kept()
