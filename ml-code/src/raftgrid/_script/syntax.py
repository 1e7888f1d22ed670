"""Small questions about a syntax tree."""

from __future__ import annotations

import ast
from collections.abc import Iterator

LOOPS = ("batches", "epochs", "rounds")
"""After a crash, a loop over one of these methods begins in the middle."""


def callee(call: ast.Call) -> str:
    return path(call.func) or last_name(call)


def last_name(call: ast.Call) -> str:
    """Returns "save" for `torch.save(...)`."""
    function = call.func
    return function.attr if isinstance(function, ast.Attribute) else getattr(function, "id", "")


def calls(node: ast.AST, *methods: str) -> bool:
    """Returns whether the node has a call of one of the methods."""
    return any(
        isinstance(it, ast.Call) and isinstance(it.func, ast.Attribute) and it.func.attr in methods
        for it in ast.walk(node)
    )


def path(node: ast.AST) -> str | None:
    """Names a variable, or a part of one: `stats["best"]` is "stats.best"."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        parent = path(node.value)
        return parent and f"{parent}.{node.attr}"
    if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Constant):
        parent = path(node.value)
        return parent and f"{parent}.{node.slice.value!s}"
    return None


def paths(node: ast.AST) -> Iterator[str]:
    """Yields the longest paths in an expression."""
    if found := path(node):
        yield found
        return
    for child in ast.iter_child_nodes(node):
        yield from paths(child)


def is_within(inner: str, outer: str) -> bool:
    return inner == outer or inner.startswith(f"{outer}.")


def reads_state(node: ast.AST) -> bool:
    """Returns whether an expression has `run.state` or `step.state`."""
    return any(isinstance(it, ast.Attribute) and it.attr == "state" for it in ast.walk(node))
