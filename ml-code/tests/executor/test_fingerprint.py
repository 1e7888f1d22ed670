"""A call has the same fingerprint in each run of a script, and other calls have others."""

import subprocess
import sys

import numpy as np
import pytest
from dev_cluster import SOURCES

from raftgrid.executor._fingerprint import fingerprint

SCRIPT = """
import dataclasses, enum, functools, os, typing, numpy as np
from random import random
from raftgrid.executor._fingerprint import fingerprint
__file__ = os.environ["PYTHONHASHSEED"] + "/script.py"
@functools.cache
def draw(kind: typing.TypeVar("T")):
    return random()
class Color(enum.Enum):
    RED = 1
@dataclasses.dataclass
class Point:
    x: int
def work(point):
    return point.x if point.x in {"a", "b", "c"} else Color.RED
print(fingerprint((work, draw, Point(1), {"u", "v", "w"}, np.arange(100_000))))
"""


@pytest.mark.processes
def test_another_run_has_the_same_fingerprint():
    def run(script, seed):
        environ = {"PYTHONHASHSEED": seed, "PYTHONPATH": str(SOURCES)}
        return subprocess.check_output([sys.executable, "-c", script], env=environ)

    assert run(SCRIPT, "1") == run(SCRIPT.replace("def work", "# a comment\ndef work"), "2")
    assert run(SCRIPT, "1") != run(SCRIPT.replace("RED = 1", "RED = 2"), "1")


def test_different_values_have_different_fingerprints():
    def adder(number):
        return lambda x: x + number

    zeros = np.zeros(100_000)
    values = [
        1,
        1.0,
        True,
        "1",
        b"1",
        (1,),
        [1],
        {1},
        frozenset([1]),
        {"a": 1, "b": 2},
        {"b": 2, "a": 1},
    ]
    values += [
        adder(1),
        adder(2),
        lambda x: x + 1,
        lambda x: x + 2,
        lambda x: x - 1,
        lambda x=1: x,
        lambda x=2: x,
    ]
    values += [zeros, zeros + 1, zeros.reshape(2, -1), zeros.view(np.int64)]
    assert len(set(map(fingerprint, values))) == len(values)
