"""Turns a callback or a `LightningModule` into the loop that its framework runs.

The framework's checkpoint lacks the plain attributes of such an object. So `self.best` in a hook is
lost in a crash, like `best` in a script's own loop.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Sequence
from typing import NamedTuple

from . import syntax

_FIRST = re.compile(r"__init__|setup|on_(init_end|fit_start|train_start|train_begin)")
"""A new process calls these again."""
_LAST = re.compile(r"on_(train|fit)_end")
_AFTER_TRAINING = re.compile(r"(on_)?(test|predict)(_\w+)?")
_REPEATED = re.compile(r"on_\w+|\w+_step|evaluate|compute_loss|log")
_SAVING = ("state", "state_dict", "get_extra_state", "on_save_checkpoint")
_ALL_ATTRIBUTES = re.compile(r"__dict__|vars\(|getattr\(")


class Hooks(NamedTuple):
    """The methods of one object, by when its framework calls them."""

    defaults: list[ast.Assign]
    """The attributes of its classes, as assignments to `self`."""
    first: list[ast.FunctionDef]
    repeated: list[ast.FunctionDef]
    last: list[ast.FunctionDef]
    saved: list[str]
    """The attributes that it puts into the framework's checkpoint."""


def of_object(classes: Sequence[ast.ClassDef]) -> Hooks:
    """classes: the script's own classes of the object, the bases first."""
    body = [statement for each in classes for statement in each.body]
    hooks = Hooks([_on_self(it) for it in body if _is_attribute(it)], [], [], [], [])
    for method in (it for it in body if isinstance(it, ast.FunctionDef)):
        if method.name in _SAVING:
            hooks.saved.extend(_saved_by(method))
        elif _FIRST.fullmatch(method.name):
            hooks.first.append(method)
        elif _LAST.fullmatch(method.name):
            hooks.last.append(method)
        elif _REPEATED.fullmatch(method.name) and not _AFTER_TRAINING.fullmatch(method.name):
            hooks.repeated.append(method)
    return hooks


def _is_attribute(statement: ast.stmt) -> bool:
    return isinstance(statement, (ast.Assign, ast.AnnAssign)) and statement.value is not None


def _on_self(statement: ast.stmt) -> ast.Assign:
    name = ast.unparse(next(ast.iter_child_nodes(statement)))
    target = ast.Attribute(ast.Name("self"), name, lineno=statement.lineno)
    return ast.Assign([target], ast.Constant(None), lineno=statement.lineno)


def _saved_by(method: ast.FunctionDef) -> list[str]:
    if _ALL_ATTRIBUTES.search(ast.unparse(method)):
        return ["self"]
    return [name for name in syntax.paths(method) if name.startswith("self.")]
