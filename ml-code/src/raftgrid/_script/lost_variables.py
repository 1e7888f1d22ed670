"""Finds a variable that a crash resets, and on which a result of the job depends.

A new process runs the code before a loop again, and skips the finished iterations. So a variable
that is bound before the loop, and changed in it, has a wrong value there. This is a taint analysis:
it follows such values through assignments, conditions and the file's own functions, up to a write
of a file, a learning rate or the end of the loop. What it can't follow counts as right.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable
from typing import NamedTuple

from .._common.limits import SOURCE_STEPS_MAX
from . import effects, syntax
from .definitions import Definitions, changes_itself
from .hooks import Hooks
from .variables import HOOKS, Lost, Variables

_ADDING = ("append", "extend", "add", "appendleft", "insert")
_CONTAINERS = ("list", "dict", "set", "defaultdict", "deque", "Counter", "OrderedDict")
_LITERALS = (ast.List, ast.Dict, ast.Set, ast.DictComp)


class Finding(NamedTuple):
    variable: Lost
    line: int
    """Of the code that depends on it."""


def find(tree: ast.Module, imported: Iterable[ast.ClassDef] = ()) -> Finding | None:
    definitions = Definitions(tree, imported)
    walk = _Walk(definitions)
    walk.run(tree.body)
    for function in definitions.all_functions:
        is_constructor = function.name == "__init__"
        if is_constructor or (function not in walk.called and definitions.has_loop(function)):
            walk.call(function, {})
    return walk.finding


def find_in_hooks(
    tree: ast.Module, hooks: Hooks, imported: Iterable[ast.ClassDef] = ()
) -> Finding | None:
    """tree: the file with the hooks, for its global variables and its functions."""
    definitions = Definitions(tree, imported)
    definitions.restored.update(hooks.saved)
    walk = _Walk(definitions)
    walk.run([it for it in tree.body if isinstance(it, (ast.Assign, ast.AnnAssign))])
    walk.run_hooks(hooks)
    return walk.finding


class _Condition(NamedTuple):
    test: ast.expr
    lost: Lost | None


class _Walk:
    """Runs statements in their order. An expression gives the lost variable that it uses."""

    def __init__(self, definitions: Definitions) -> None:
        self.finding: Finding | None = None
        self.called: set[ast.FunctionDef] = set()
        self._definitions = definitions
        self._variables = Variables(definitions)
        self._conditions: list[_Condition] = []
        self._loops: list[bool] = []
        """Of the current function: whether each one trains."""
        self._returned: Lost | None = None
        self._is_failing = False
        self._steps = 0

    def run(self, statements: Iterable[ast.stmt]) -> None:
        for statement in statements:
            self._steps += 1
            if self.finding is None and self._steps < SOURCE_STEPS_MAX:
                self._statement(statement)

    def run_hooks(self, hooks: Hooks) -> None:
        self.run(hooks.defaults)
        self._call_all(hooks.first)
        with self._variables.finding_carried(HOOKS, ()):
            self._call_all(hooks.repeated)
        self._call_all([*hooks.repeated, *hooks.last])

    def _call_all(self, methods: Iterable[ast.FunctionDef]) -> None:
        for method in methods:
            self.call(method, {})

    def _statement(self, node: ast.stmt) -> None:
        if isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign)):
            self._assignment(node)
        elif isinstance(node, ast.If):
            self._branches(node)
        elif isinstance(node, (ast.For, ast.While)):
            self._loop(node)
        elif isinstance(node, ast.Break):
            self._leave(node, self._loops[-1:])
        elif isinstance(node, ast.Return):
            self._returned = (node.value and self._value(node.value)) or self._returned
            self._leave(node, self._loops)
        elif not isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            self._children(node)

    def _children(self, node: ast.AST) -> None:
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.stmt):
                self.run([child])
            elif isinstance(child, ast.expr):
                self._value(child)
            else:
                self._children(child)

    def _assignment(self, node: ast.Assign | ast.AnnAssign | ast.AugAssign) -> None:
        if node.value is None:
            return
        lost = self._value(node.value)
        if isinstance(node, ast.AugAssign):
            lost = lost or self._value(node.target)
        for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
            self._assign(target, lost, node.value)

    def _assign(self, target: ast.expr, lost: Lost | None, value: ast.expr | None) -> None:
        lost = lost or self._controlling()
        name = syntax.path(target)
        if isinstance(target, (ast.Tuple, ast.List)):
            is_pairwise = isinstance(value, ast.Tuple) and len(value.elts) == len(target.elts)
            for at, each in enumerate(target.elts):
                own = value.elts[at] if is_pairwise and isinstance(value, ast.Tuple) else None
                self._assign(each, self._value(own) if own else lost, own)
        elif name is not None:
            if effects.steers_training(name):
                self._decide(target, lost)
            tests: list[ast.expr] = [it.test for it in self._conditions]
            if isinstance(value, ast.Call) and syntax.callee(value) in ("max", "min"):
                tests.append(value)
            decides_itself = any(name in syntax.paths(it) for it in tests)
            self._variables.bind(name, target.lineno, lost, self._kind(value), decides_itself)
        elif isinstance(target, ast.Subscript) and (container := syntax.path(target.value)):
            self._variables.change(container, lost)

    def _kind(self, value: ast.expr | None) -> str | None:
        """Names the type of a new container, or of an object of the script's own classes."""
        if isinstance(value, ast.Call):
            name = syntax.last_name(value)
            return name if name in _CONTAINERS or name in self._definitions.classes else None
        return "list" if isinstance(value, _LITERALS) else None

    def _branches(self, node: ast.If) -> None:
        self._conditions.append(_Condition(node.test, self._value(node.test)))
        was_failing = self._is_failing
        before = self._variables.lost
        after = {}
        for branch in node.body, node.orelse:
            self._variables.lost = dict(before)
            self._is_failing = was_failing or effects.ends_in_failure(branch)
            self.run(branch)
            after.update(self._variables.lost)
        self._variables.lost = after
        self._is_failing = was_failing
        self._conditions.pop()

    def _loop(self, node: ast.For | ast.While) -> None:
        method = self._definitions.loop_method(node)
        self._loops.append(self._definitions.has_loop(node))
        if self._loops[-1]:
            with self._variables.finding_carried(method, _counters(node) if not method else ()):
                self._iteration(node, method)
        self._iteration(node, method)
        self._loops.pop()
        self.run(node.orelse)

    def _iteration(self, node: ast.For | ast.While, method: str | None) -> None:
        if isinstance(node, ast.While):
            lost = self._value(node.test)
            self._decide(node, lost if self._loops[-1] else None)
        else:
            self._assign(node.target, None if method else self._value(node.iter), None)
            if method in ("batches", "epochs") and (index := _index(node)):
                cure = "take the number from run.position, and not from enumerate"
                self._variables.bind(index, node.lineno, Lost(index, node.lineno, cure))
        self.run(node.body)

    def _leave(self, node: ast.stmt, left_loops: list[bool]) -> None:
        # An option such as `--dry-run` ends the loop only in a trial.
        test = self._conditions[-1].test if self._conditions else None
        is_option = isinstance(test, ast.Attribute) and not self._value(test)
        if any(left_loops) and not is_option:
            self._decide(node, self._controlling())

    def _controlling(self) -> Lost | None:
        return next((each.lost for each in self._conditions if each.lost), None)

    def _decide(self, node: ast.stmt | ast.expr, lost: Lost | None) -> None:
        if lost is not None and self.finding is None and not self._is_failing:
            self.finding = Finding(lost, node.lineno)

    def _value(self, node: ast.AST) -> Lost | None:
        if name := syntax.path(node):
            return self._variables.read(name)
        if isinstance(node, ast.Call):
            return self._result(node)
        found = [self._value(child) for child in ast.iter_child_nodes(node)]
        return next(filter(None, found), None)

    def _result(self, node: ast.Call) -> Lost | None:
        positional = [self._value(each) for each in node.args]
        named = {each.arg or "": self._value(each.value) for each in node.keywords}
        if function := self._definitions.function(node):
            names = [each.arg for each in function.args.args if each.arg != "self"]
            return self.call(function, {**dict(zip(names, positional)), **named})
        given = next(filter(None, [*positional, *named.values(), self._controlling()]), None)
        self._note_change(node, given)
        owner = self._value(node.func)
        if effects.decides_result(node) or (owner and self._has_effect(node)):
            self._decide(node, given or owner)
        return next(filter(None, [*positional, *named.values(), owner]), None)

    def _note_change(self, node: ast.Call, given: Lost | None) -> None:
        name, method, definition = self._receiver(node)
        if method in ("clear", "reset"):
            self._variables.empty(name)
        elif changes_itself(definition, method) if definition else method in _ADDING:
            self._variables.change(name, given)

    def _has_effect(self, node: ast.Call) -> bool:
        """Of a helper for early stopping, which saves the best model itself."""
        _, method, definition = self._receiver(node)
        if definition is None or not changes_itself(definition, method):
            return False
        calls = [it for it in ast.walk(definition) if isinstance(it, ast.Call)]
        return any(map(effects.decides_result, calls))

    def _receiver(self, node: ast.Call) -> tuple[str, str, ast.ClassDef | None]:
        """Returns the object of a call, the method, and the class if the file has it."""
        callee = syntax.callee(node)
        name, _, method = callee.rpartition(".")
        if self._variables.kind(callee):
            name = callee
            method = "__call__"
        return name, method, self._definitions.classes.get(self._variables.kind(name) or "")

    def call(self, function: ast.FunctionDef, given: dict[str, Lost | None]) -> Lost | None:
        if self._variables.is_in(function):
            return None
        self.called.add(function)
        outer_loops = self._loops
        outer_returned = self._returned
        self._loops = []
        self._returned = None
        with self._variables.scope(function):
            for name, lost in given.items():
                self._variables.bind(name, function.lineno, lost)
            self.run(function.body)
        returned = self._returned
        self._loops = outer_loops
        self._returned = outer_returned
        return returned


def _index(loop: ast.For) -> str | None:
    """Returns `i` of `for i, batch in enumerate(...)`."""
    counts = isinstance(loop.iter, ast.Call) and syntax.callee(loop.iter) == "enumerate"
    target = loop.target
    return syntax.path(target.elts[0]) if counts and isinstance(target, ast.Tuple) else None


def _counters(loop: ast.For | ast.While) -> list[str]:
    """A new process runs all iterations of a plain loop, so it counts them again."""
    steps = [it for it in loop.body if isinstance(it, ast.AugAssign)]
    return [ast.unparse(it.target) for it in steps if isinstance(it.value, ast.Constant)]
