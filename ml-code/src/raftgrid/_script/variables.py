"""What `lost_variables` knows of a script's variables at one statement."""

from __future__ import annotations

import ast
import contextlib
from collections.abc import Container, Iterator
from typing import NamedTuple

from . import syntax
from .definitions import Definitions, local_names

HOOKS = "hooks"
"""Stands for the method of a loop that a framework runs."""

_Key = tuple[ast.FunctionDef | None, str]
"""The function that has a variable, and its path."""


class Lost(NamedTuple):
    """A variable that a crash resets."""

    name: str
    line: int
    cure: str


class _Binding(NamedTuple):
    line: int
    kind: str | None
    """The type of a container, or of an object of the file's own classes."""


class _Write(NamedTuple):
    key: _Key
    is_in_place: bool
    decides_itself: bool
    """As in `if accuracy > best: best = accuracy`."""


class Variables:
    def __init__(self, definitions: Definitions) -> None:
        self.lost: dict[_Key, Lost] = {}
        """For each variable, the lost one that its value depends on."""
        self._definitions = definitions
        self._bindings: dict[_Key, _Binding] = {}
        self._scopes: list[tuple[ast.FunctionDef, set[str]]] = []
        self._writes: list[_Write] = []

    def is_in(self, function: ast.FunctionDef) -> bool:
        return any(each is function for each, _ in self._scopes)

    @contextlib.contextmanager
    def scope(self, function: ast.FunctionDef) -> Iterator[None]:
        self._scopes.append((function, local_names(function)))
        yield
        self._scopes.pop()
        self.lost = {key: it for key, it in self.lost.items() if key[0] is not function}
        self._bindings = {key: it for key, it in self._bindings.items() if key[0] is not function}

    def _key(self, name: str) -> _Key:
        root = name.partition(".")[0]
        line = self._scopes[-1][0].lineno if self._scopes else 0
        for function, names in reversed(self._scopes):
            if root in names and function.lineno <= line <= (function.end_lineno or 0):
                return function, name
        return None, name

    def kind(self, name: str) -> str | None:
        binding = self._bindings.get(self._key(name))
        return binding.kind if binding else None

    def read(self, name: str) -> Lost | None:
        scope, _ = self._key(name)
        for (other_scope, other), lost in self.lost.items():
            overlaps = syntax.is_within(name, other) or syntax.is_within(other, name)
            if other_scope is scope and overlaps:
                return lost
        return None

    def bind(
        self,
        name: str,
        line: int,
        lost: Lost | None,
        kind: str | None = None,
        decides_itself: bool = False,
    ) -> None:
        key = self._key(name)
        self.empty(name)
        self._bindings[key] = _Binding(line, kind)
        self._writes.append(_Write(key, False, decides_itself))
        if lost is not None:
            self.lost[key] = lost

    def empty(self, name: str) -> None:
        scope, _ = self._key(name)
        inner = [key for key in self.lost if key[0] is scope and syntax.is_within(key[1], name)]
        for key in inner:
            del self.lost[key]

    def change(self, name: str, lost: Lost | None) -> None:
        """Adds something to a container."""
        key = self._key(name)
        self._writes.append(_Write(key, True, False))
        if lost is not None:
            self.lost.setdefault(key, lost)

    @contextlib.contextmanager
    def finding_carried(self, method: str | None, exempt: Container[str]) -> Iterator[None]:
        """Watches one iteration. The earlier variables that it changes are then lost.

        method: that of the loop, or None for a plain loop around one of ours.
        """
        bindings = dict(self._bindings)
        lost = dict(self.lost)
        first = len(self._writes)
        yield
        self._bindings = bindings
        self.lost = lost
        for write in self._writes[first:]:
            name = write.key[1]
            # A trainer of `job.rounds()` restores no files, so its logs may be of one attempt.
            # Hooks often collect values that another hook empties, in an order that we don't know.
            counts = write.decides_itself or method not in ("rounds", HOOKS)
            if counts and name not in exempt and (binding := self._earlier_binding(write)):
                self.lost.setdefault(write.key, Lost(name, binding.line, _cure(name, method)))

    def _earlier_binding(self, write: _Write) -> _Binding | None:
        """Returns None also if a new process gets the value back."""
        scope, name = write.key
        definitions = self._definitions
        root = name.partition(".")[0]
        is_part = write.is_in_place or name != root
        restored = definitions.restored | (definitions.shared_with_state if is_part else set())
        if "state" in name.split(".")[1:] or any(syntax.is_within(name, it) for it in restored):
            return None
        own = self._bindings.get(write.key)
        if own is not None:
            return own if own.kind or not write.is_in_place else None
        container = self._bindings.get((scope, root))
        is_own_class = container is not None and container.kind in definitions.classes
        return container if container and container.kind and not is_own_class else None


def _cure(name: str, method: str | None) -> str:
    if method == "rounds":
        return "pass it to step.push as `state`, and take it from step.state"
    return f'keep it in run.state, as run.state["{name.rpartition(".")[2]}"]'
