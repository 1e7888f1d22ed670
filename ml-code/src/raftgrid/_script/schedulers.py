"""Finds a learning-rate scheduler that a crash would reset, unless the script declares it.

No repeated round shows that if it steps only once in an epoch.
"""

from __future__ import annotations

import ast
import re

from . import syntax

PLATEAU = "ReduceLROnPlateau"
"""The only one that leaves no mark in its optimizer."""
_WITH_STATE = re.compile(
    rf"(?!Exponential)[A-Z]\w*LR|{PLATEAU}|CosineAnnealingWarmRestarts|ChainedScheduler"
    r"|get_scheduler|get_\w+_schedule\w*"
)


def find(tree: ast.Module) -> ast.Call | None:
    """Returns the call that makes it."""
    calls = [it for it in ast.walk(tree) if isinstance(it, ast.Call)]
    loads = [it for it in calls if syntax.last_name(it) == "load_state_dict"]
    if any(map(syntax.reads_state, loads)):
        return None
    return next(filter(_makes_one, calls), None)


def _makes_one(call: ast.Call) -> bool:
    name = syntax.last_name(call)
    if name == "StepLR":
        # If it changes the rate at each step, the optimizer has all its state.
        sizes = [*call.args[1:2], *(it.value for it in call.keywords if it.arg == "step_size")]
        return [ast.unparse(it) for it in sizes] != ["1"]
    return bool(_WITH_STATE.fullmatch(name)) and not syntax.reads_state(call)
