"""Finds the variable that keeps a call from being pickled, for the error message."""

from __future__ import annotations

import functools
import inspect
import itertools
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any

_DEPTH_MAX = 8
_ITEMS_MAX = 1_000
"""Items of a container that are searched."""

Part = tuple[str, Any]


def describe(
    call: tuple[Callable[..., Any], Sequence[Any], dict[str, Any]],
    can_pickle: Callable[[Any], bool],
) -> str:
    """Returns a text such as "`model.lock` is a lock", or "" if no single part is to blame."""
    function, args, kwargs = call
    path: list[Part] = []
    parts: Iterator[Part] = itertools.chain(_arguments(function, args, kwargs), [("", function)])
    while len(path) < _DEPTH_MAX:
        outer = {id(value) for _, value in path}
        new_parts = [part for part in parts if id(part[1]) not in outer]
        found = next((part for part in new_parts if not can_pickle(part[1])), None)
        if found is None:
            break
        path.append(found)
        parts = itertools.islice(_parts(found[1]), _ITEMS_MAX)
    expression = _expression(path)
    return f"`{expression}` is a {type(path[-1][1]).__name__}" if expression else ""


def _expression(path: Sequence[Part]) -> str:
    """Begins at the last variable on the path. The name in the script is better than that of a
    parameter."""
    expression = ""
    script = vars(sys.modules["__main__"])
    for step, value in path:
        own_names = [name for name, it in script.items() if it is value and name.strip("_")]
        if own_names and step not in own_names:
            expression = own_names[0]
        else:
            expression = expression + step if step.startswith((".", "[")) else step
    return expression.lstrip(".")


def _arguments(function: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Iterator[Part]:
    try:
        return iter(inspect.signature(function).bind(*args, **kwargs).arguments.items())
    except (TypeError, ValueError):
        return iter([("args", tuple(args)), *kwargs.items()])


def _parts(value: Any) -> Iterator[Part]:
    """Yields the values that `value` refers to, each with a variable, an attribute or an index."""
    if inspect.isfunction(value):
        yield from _variables(value)
    elif inspect.ismethod(value):
        yield from [("self", value.__self__), ("", value.__func__)]
    elif isinstance(value, functools.partial):
        yield from [*_arguments(value.func, value.args, value.keywords), ("", value.func)]
    elif isinstance(value, dict):
        yield from ((f"[{key!r}]", item) for key, item in value.items())
    elif isinstance(value, (list, tuple)):
        yield from ((f"[{index}]", item) for index, item in enumerate(value))
    else:
        attributes = getattr(value, "__dict__", {}).items()
        yield from ((f".{name}", item) for name, item in attributes if not name.startswith("__"))


def _variables(function: Any) -> Iterator[Part]:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        try:
            yield name, cell.cell_contents
        except ValueError:  # it has no value yet
            pass
    for parameter in inspect.signature(function, follow_wrapped=False).parameters.values():
        yield parameter.name, parameter.default
    codes = [function.__code__]
    for code in codes:
        codes += filter(inspect.iscode, code.co_consts)
        names = [name for name in code.co_names if name in function.__globals__]
        yield from ((name, function.__globals__[name]) for name in names)
