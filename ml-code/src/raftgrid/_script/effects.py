"""Says which calls decide a job's result. Printing and logging don't."""

from __future__ import annotations

import ast
import re

from . import syntax

_WRITERS = re.compile(
    r"save\w*|\w+_save|dump|write|write_(text|bytes)|write(rows?|lines)|export|tofile"
    r"|to_(csv|json|parquet|pickle)|copy(2|file|tree)|push_to_hub|result"
)
_CONTROLS = re.compile(r".+\.(lr|should_(stop|training_stop|save))")
_TERMINALS = re.compile(r"std(out|err)|tqdm|bar|progress")


def decides_result(call: ast.Call) -> bool:
    """Returns whether it writes a file, or changes the course of the training."""
    name = syntax.last_name(call)
    callee = syntax.callee(call)
    if name == "print":
        files = [ast.unparse(each.value) for each in call.keywords if each.arg == "file"]
        return any(not _TERMINALS.search(each) for each in files)
    if name == "step":
        return "sched" in callee and bool(call.args)
    if _WRITERS.fullmatch(name):
        return not _TERMINALS.search(callee)
    return name in ("load_state_dict", "sync", "stop") or callee in ("shutil.copy", "shutil.move")


def steers_training(variable: str) -> bool:
    """Returns whether it is a learning rate, or tells a framework to stop or to save."""
    return _CONTROLS.fullmatch(variable) is not None


def ends_in_failure(statements: list[ast.stmt]) -> bool:
    """What such a branch writes is no result."""
    direct = [each for each in statements if isinstance(each, (ast.Expr, ast.Raise))]
    return any(isinstance(it, ast.Raise) or _ends_process(it) for it in direct)


def _ends_process(statement: ast.stmt) -> bool:
    callees = [syntax.callee(it) for it in ast.walk(statement) if isinstance(it, ast.Call)]
    return any(re.fullmatch(r"os\.(kill|killpg|abort|.exit)", each) for each in callees)
