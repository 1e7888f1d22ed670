"""A call does on a worker what it does in the script."""

import functools
import random

import numpy as np
import pytest

from raftgrid.executor._pickling import dump_call, load_outcome, run_call


def run(pieces):
    outcome = run_call(pieces)
    value, error = load_outcome(outcome, outcome.piece)
    assert error is None
    return value


@pytest.mark.parametrize(
    "draw", [random.random, functools.partial(random.uniform, 0, 1), np.random.rand]
)
def test_calls_draw_different_numbers_from_a_global_generator(draw):
    call = dump_call((lambda: draw(), (), {}))
    assert run(call) != run(call)


def test_a_generator_with_a_seed_keeps_its_state():
    assert run(dump_call((random.Random(1).random, (), {}))) == random.Random(1).random()


def test_a_cached_function_of_the_script_keeps_caching():
    script = {"__name__": "__main__", "cache": functools.cache}
    exec("@cache\ndef fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)", script)
    fib = script["fib"]
    assert run(dump_call((lambda: (fib(20), fib.cache_info().misses), (), {}))) == (6765, 21)
