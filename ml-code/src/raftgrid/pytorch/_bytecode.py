"""What the bytecode of a running function says about its variables and loops.

Source of the liveness analysis: Aho, Lam, Sethi and Ullman, "Compilers", 2nd edition, section
9.2.5.
"""

from __future__ import annotations

import bisect
import dis
import re
from functools import lru_cache
from types import CodeType, FrameType
from typing import FrozenSet, Iterator, List, NamedTuple, Set, Tuple

_ACCESS = re.compile(r"(LOAD|STORE|DELETE)_(?:FAST|NAME|GLOBAL|DEREF)")
_WITHOUT_NEXT = (
    "JUMP_FORWARD",
    "JUMP_BACKWARD",
    "JUMP_ABSOLUTE",
    "RETURN_VALUE",
    "RETURN_CONST",
    "RAISE_",
    "RERAISE",
)
_CODES_KEPT = 256
_HEAD_MAX = 12
"""Instructions of the head of a `for` statement that are searched on each side of a call."""


class ForLoop(NamedTuple):
    """A `for` statement. `start` and `end` are offsets in its code."""

    start: int
    end: int
    line: int


def live_names(frame: FrameType, in_next_iteration: bool = False) -> FrozenSet[str]:
    """Returns the variables that a frame may read before it assigns them.

    in_next_iteration: if the frame waits for the iterator of a `for` loop, the loop continues.
    """
    code = frame.f_code
    at = _position(frame)
    is_loop = waits_for_item(frame)
    # Inner functions may read a cell at any time.
    return _liveness(code)[at + 1 if in_next_iteration and is_loop else at] | {
        *code.co_cellvars,
        *code.co_freevars,
    }


@lru_cache(maxsize=16 * _CODES_KEPT)
def global_reads(code: CodeType) -> FrozenSet[str]:
    """Returns the globals that a function, or one inside it, reads."""
    inner = (global_reads(each) for each in code.co_consts if isinstance(each, CodeType))
    return frozenset(
        each.argval for each in dis.get_instructions(code) if each.opname == "LOAD_GLOBAL"
    ).union(*inner)


def running_loops(frame: FrameType) -> List[ForLoop]:
    """Returns the `for` loops whose bodies the frame is in, the outermost first."""
    offset = _instructions(frame.f_code)[_position(frame)].offset
    return [loop for loop in _loops(frame.f_code) if loop.start < offset < loop.end]


def target_of_call(frame: FrameType) -> str:
    """Returns `x` if the frame is in the call of `for x in call()` or `for x in tqdm(call(), …)`.
    Otherwise ""."""
    instructions = _instructions(frame.f_code)
    at = _position(frame)
    following = [
        each for each in instructions[at + 1 :][:_HEAD_MAX] if each.opname != "EXTENDED_ARG"
    ]
    names = [each.opname for each in following]
    if "FOR_ITER" not in names[:-1]:
        return ""
    loop = names.index("FOR_ITER")
    has_bar = any(each.argval == "tqdm" for each in instructions[max(at - _HEAD_MAX, 0) : at])
    is_in_bar = has_bar and sum(name.startswith("CALL") for name in names[:loop]) == 1
    return (
        next((name for _, name in _accesses(following[loop + 1])), "")
        if loop == 1 or is_in_bar
        else ""
    )


def waits_for_item(frame: FrameType) -> bool:
    """Returns whether a `for` statement of the frame has asked for its next item."""
    return _instructions(frame.f_code)[_position(frame)].opname == "FOR_ITER"


def _position(frame: FrameType) -> int:
    return bisect.bisect_right(_offsets(frame.f_code), frame.f_lasti) - 1


@lru_cache(maxsize=_CODES_KEPT)
def _instructions(code: CodeType) -> List[dis.Instruction]:
    return list(dis.get_instructions(code))


@lru_cache(maxsize=_CODES_KEPT)
def _offsets(code: CodeType) -> List[int]:
    return [each.offset for each in _instructions(code)]


@lru_cache(maxsize=_CODES_KEPT)
def _loops(code: CodeType) -> List[ForLoop]:
    lines = [(offset, line) for offset, line in dis.findlinestarts(code) if line]
    return [
        ForLoop(each.offset, each.argval, max(pair for pair in lines if pair[0] <= each.offset)[1])
        for each in _instructions(code)
        if each.opname == "FOR_ITER"
    ]


def _accesses(instruction: dis.Instruction) -> Iterator[Tuple[str, str]]:
    """Yields LOAD, STORE or DELETE with the variable's name. Since Python 3.13, there can be
    two."""
    names = instruction.argval if isinstance(instruction.argval, tuple) else (instruction.argval,)
    # A comprehension only saves the variable that it hides.
    return zip(
        [] if instruction.opname == "LOAD_FAST_AND_CLEAR" else _ACCESS.findall(instruction.opname),
        names,
    )


@lru_cache(maxsize=_CODES_KEPT)
def _liveness(code: CodeType) -> List[FrozenSet[str]]:
    """Returns the live variables before each instruction. It leaves out the handlers of
    exceptions."""
    instructions = _instructions(code)
    index = {each.offset: at for at, each in enumerate(instructions)}
    live: List[FrozenSet[str]] = [frozenset()] * (len(instructions) + 1)
    has_changed = True
    while has_changed:
        has_changed = False
        for at, each in reversed(list(enumerate(instructions))):
            names: Set[str] = set() if each.opname.startswith(_WITHOUT_NEXT) else set(live[at + 1])
            if each.opcode in dis.hasjrel or each.opcode in dis.hasjabs:
                names |= live[index[each.argval]]
            for access, name in reversed(list(_accesses(each))):
                if access == "STORE":
                    names.discard(name)
                else:
                    names.add(name)
            has_changed |= names != live[at]
            live[at] = frozenset(names)
    return live
