"""A runner that dies before each of its writes, with keys in memory."""

import itertools
from collections import Counter

import pytest
from dev_cluster import SOURCES

from raftgrid.executor._blobs import Blobs
from raftgrid.executor._heartbeat import Caller
from raftgrid.executor._messages import Call
from raftgrid.executor._pickling import dump_call, load_outcome
from raftgrid.executor._runner import Runner
from raftgrid.executor._store import Store
from raftgrid.kv import Value

pytestmark = pytest.mark.processes

CALLS = 12


class Killed(BaseException):
    pass


class MemoryKeys(dict):
    prefix = ""
    writes_left = -1

    def compare_and_set(self, key, data, expected):
        self.writes_left -= 1
        if self.writes_left == -1:
            raise Killed()
        is_set = self.get(key, Value(b"", 0)).revision == expected
        if is_set:
            self[key] = Value(data, expected + 1)
        return is_set, self.get(key)


def outcomes(store):
    found = []
    while row := store.outcomes(len(found)):
        found += [load_outcome(it, it.piece)[0] for it in row]
    return found


def test_the_next_attempt_runs_exactly_the_calls_without_a_stored_outcome(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(SOURCES))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    log = str(tmp_path / "log")

    def note(number):
        with open(log, "a") as file:
            print(number, file=file)
        return number

    def run(keys, epoch):
        open(log, "w").close()
        Runner(Store(keys), Caller(keys), Blobs(None, ""), "task", epoch).run(lambda: False)
        with open(log) as file:
            return Counter(map(int, file))

    for writes in itertools.count():
        keys = MemoryKeys()
        store = Store(keys)
        store.create()
        store.put_calls(
            0,
            [
                Call("", tuple(map(bytes, dump_call((note, (it,), {})).pieces)))
                for it in range(CALLS)
            ],
        )
        store.update(lambda work_queue: setattr(work_queue, "is_closed", True))
        keys.writes_left = writes
        try:
            run(keys, 1)
            break
        except Killed:
            stored = len(outcomes(store))
        assert run(keys, 2) == Counter(range(stored, CALLS))
        assert outcomes(store) == list(range(CALLS)) and store.work_queue().open_count() == 0
        assert store.work_queue().finished == CALLS
    assert writes > 4
