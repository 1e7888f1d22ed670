"""A call does on a worker what it does in the script."""

import functools
import os
import pickle
import random
import sys
import threading
from concurrent.futures import Future
from types import SimpleNamespace

import numpy as np
import pytest

from raftgrid._common.redaction import Redaction
from raftgrid.errors import NotPicklable, RemoteError
from raftgrid.executor import _pickling
from raftgrid.executor._pickling import load_outcome, run_call


def dump_call(invocation):
    return _pickling.dump_call(invocation).pieces


def run(pieces):
    outcome = run_call(pieces, Redaction([]))
    value, error = load_outcome(outcome, outcome.piece)
    assert error is None
    return value


@pytest.mark.parametrize(
    "draw", [random.random, functools.partial(random.uniform, 0, 1), np.random.rand]
)
def test_calls_draw_different_numbers_from_a_global_generator(draw):
    call = dump_call((lambda: draw(), (), {}))
    assert run(call) != run(call)


@pytest.mark.parametrize("make", [random.Random, np.random.default_rng, np.random.RandomState])
def test_a_generator_of_the_script_is_refused_unless_it_is_an_argument(make):
    script = {"__name__": "__main__", "rng": make(1)}
    exec("def draw(): return [rng.random() for _ in 'a']\ndef call(): return draw()", script)
    with pytest.raises(NotPicklable, match="same numbers from its copy of `rng`"):
        dump_call((script["call"], (), {}))
    assert run(dump_call((lambda rng: rng.random(), (make(1),), {}))) == make(1).random()


def test_a_generator_with_a_seed_keeps_its_state():
    assert run(dump_call((random.Random(1).random, (), {}))) == random.Random(1).random()


def test_a_cached_function_of_the_script_keeps_caching():
    script = {"__name__": "__main__", "cache": functools.cache}
    exec("@cache\ndef fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)", script)
    fib = script["fib"]
    assert run(dump_call((lambda: (fib(20), fib.cache_info().misses), (), {}))) == (6765, 21)


TEXTS = [f"{number:0100}" for number in range(3000)]
LARGE = {
    "list": TEXTS,
    "bytes": bytes(300_000),
    "slice": np.zeros((400, 100))[:, :-1],
    "objects": np.array(TEXTS, object),
    "records": [{"text": text} for text in TEXTS],
    "short list": [bytes([number]) * 30_000 for number in range(10)],
    "instance": SimpleNamespace(texts=TEXTS),
}
CALLS = {
    "argument": lambda large, small: (print, (small, large), {}),
    "keyword": lambda large, small: (print, (small,), {"data": large}),
    "nested": lambda large, small: (print, ({"small": small, "pair": (small, large)},), {}),
    "partial": lambda large, small: (functools.partial(print, small, large), (), {}),
}


def stored_bytes(invocations):
    return sum(map(len, {bytes(piece) for it in invocations for piece in dump_call(it)}))


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("kind", LARGE)
def test_calls_share_the_piece_of_a_large_value(kind, call):
    invocations = [CALLS[call](LARGE[kind], list("abcde"[:count])) for count in range(5)]
    assert stored_bytes(invocations) < 1.1 * len(pickle.dumps(LARGE[kind]))


def test_batches_of_joblib_share_the_piece_of_a_large_value():
    import joblib

    from raftgrid.joblib import Backend

    invocations = []

    def submit(function, *args):
        invocations.append((function, args, {}))
        future = Future()
        future.set_result(run(dump_call(invocations[-1])))
        return future

    with joblib.parallel_config(Backend(SimpleNamespace(submit=submit, max_workers=2))):
        calls = (joblib.delayed(list.__getitem__)(TEXTS, index) for index in range(200))
        assert joblib.Parallel(batch_size=20)(calls) == TEXTS[:200]
    assert len(invocations) > 5
    assert stored_bytes(invocations) < 1.1 * len(pickle.dumps(TEXTS))


def test_values_in_different_pieces_still_share_their_objects():
    model = [[text] for text in TEXTS]
    optimizer = {"parameter": model[7], "state": np.ones(100_000), "more": bytes(100_000)}
    other = {"model": model}
    model.append(other)

    def check(model, optimizer, other):
        return model[7] is optimizer["parameter"], model[-1] is other, optimizer["state"].sum()

    assert run(dump_call((check, (model, optimizer, other), {}))) == (True, True, 100_000)


def throw():
    raise KeyError(os.environ["KEY"])


class ThrowsInPickle:
    def __reduce__(self):
        throw()


@pytest.mark.parametrize(
    "secret, function, expected",
    [
        ("a\nlong marker", throw, KeyError),
        ("marker", throw, RemoteError),
        ("a\nlong marker", ThrowsInPickle, NotPicklable),
        ("a\nlong marker", lambda: dict(os.environ), NotPicklable),
    ],
)
def test_no_outcome_contains_a_secret(monkeypatch, secret, function, expected):
    monkeypatch.setenv("KEY", secret)
    outcome = run_call(dump_call((function, (), {})), Redaction(["KEY"]))
    assert "marker" not in repr(outcome)
    assert isinstance(load_outcome(outcome, outcome.piece)[1], expected)


SCRIPT = """
import threading, types
lock = threading.Lock()
model = types.SimpleNamespace(layers=[1, {"guard": threading.Lock()}])

def uses_global():
    return [lock for _ in range(2)]

def fit(data, settings=None):
    pass

def with_closure():
    connection = threading.Lock()
    return lambda: connection
"""


@pytest.mark.parametrize(
    "call, named",
    [
        ("uses_global, (), {}", "`lock`"),
        ("fit, (1, model), {}", "`model.layers[1]['guard']`"),
        ("fit, (), {'data': [threading.Lock()]}", "`data[0]`"),
        ("with_closure(), (), {}", "`connection`"),
        ("lambda: fit(model), (), {}", "`model.layers[1]['guard']`"),
    ],
)
def test_an_object_that_cannot_be_pickled_is_named_by_its_variable(call, named, monkeypatch):
    script = type(sys)("__main__")
    monkeypatch.setitem(sys.modules, "__main__", script)
    exec(SCRIPT, vars(script))
    with pytest.raises(NotPicklable) as raised:
        dump_call(eval(call, vars(script)))
    assert f"{named} is a {type(threading.Lock()).__name__}" in str(raised.value)


class ExitsAtPickle:
    def __reduce__(self):
        sys.exit(3)


class ExitsAtUnpickle:
    def __reduce__(self):
        return sys.exit, (3,)


@pytest.mark.parametrize(
    "result, error", [(ExitsAtPickle, SystemExit), (ExitsAtUnpickle, NotPicklable)]
)
def test_a_result_that_exits_fails_only_its_call(result, error):
    outcome = run_call(dump_call((result, (), {})), Redaction([]))
    assert isinstance(load_outcome(outcome, outcome.piece)[1], error)
