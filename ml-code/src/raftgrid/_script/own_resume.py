"""Finds a plain loop around `run.batches` that begins where a file or `run.state` says."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from . import syntax

_READERS = ("load", "loads", "read", "read_text")


def find(tree: ast.Module) -> ast.For | None:
    for loop in ast.walk(tree):
        if not isinstance(loop, ast.For) or not syntax.calls(loop, "batches"):
            continue
        start = _start(loop.iter)
        if start is not None and any(map(_is_stored, [start, *_values(tree, start)])):
            return loop
    return None


def _start(items: ast.expr) -> ast.expr | None:
    is_range = isinstance(items, ast.Call) and syntax.callee(items) == "range"
    return items.args[0] if is_range and isinstance(items, ast.Call) and items.args[1:] else None


def _values(node: ast.AST, start: ast.expr) -> Iterator[ast.expr]:
    """Yields what the script assigns to the variables of `start`. It leaves out what an option
    turns on, because the job may run without that."""
    if isinstance(node, ast.If) and any("args" in it.split(".") for it in syntax.paths(node.test)):
        return
    if isinstance(node, ast.Assign):
        targets = {name for target in node.targets for name in syntax.paths(target)}
        if targets.intersection(syntax.paths(start)):
            yield node.value
    for child in ast.iter_child_nodes(node):
        yield from _values(child, start)


def _is_stored(value: ast.expr) -> bool:
    keys = [it.value for it in ast.walk(value) if isinstance(it, ast.Constant)]
    is_configured = any("conf" in it or "cfg" in it or "args" in it for it in syntax.paths(value))
    has_epoch = any(isinstance(key, str) and "epoch" in key for key in keys) and not is_configured
    return has_epoch or syntax.reads_state(value) or syntax.calls(value, *_READERS)
