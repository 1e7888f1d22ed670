"""A pool with keys in memory. The tests take the part of its runner."""

import pickle
import threading
from concurrent.futures import wait
from types import SimpleNamespace

import pytest

from raftgrid.errors import Unavailable, WorkerFailed
from raftgrid.executor._arguments import Arguments
from raftgrid.executor._blobs import Blobs
from raftgrid.executor._messages import RETURNED, Call, Outcome
from raftgrid.executor._pool import Pool
from raftgrid.executor._store import Store
from raftgrid.kv import Value

TIMEOUT_S = 60


class MemoryKeys:
    prefix = ""

    def __init__(self):
        self.values = {}
        self.changed = threading.Condition()

    def get(self, key):
        return self.values.get(key)

    def items(self, prefix):
        return [(key, value) for key, value in self.values.items() if key.startswith(prefix)]

    def delete(self, key):
        del self.values[key]

    def compare_and_set(self, key, data, expected):
        with self.changed:
            is_set = self.values.get(key, Value(b"", 0)).revision == expected
            if is_set:
                self.values[key] = Value(data, expected + 1)
                self.changed.notify_all()
            return is_set, self.get(key)

    def watch(self, key, timeout_s, after):
        with self.changed:
            self.changed.wait_for(lambda: self.get(key).revision > after, timeout_s)
            return self.get(key)


def attach(keys, is_durable=False, check_runners=lambda _: None, arguments=None):
    fleet = SimpleNamespace(check=check_runners)
    pool = Pool(Store(keys), Blobs(None, ""), arguments or Arguments(None), fleet, 1, is_durable)
    pool.attach()
    return pool


def submit(pool, names):
    futures = [pool.add(Call(name, (b"",))) for name in names]
    pool.flush()
    return futures


def run_one_claim(keys, count):
    """Each call returns its key."""
    store = Store(keys)
    batch = store.work_queue().first_batch()
    calls = store.calls(batch)
    store.update(lambda queue: queue.claim("task", 1, count, batch + len(calls)))
    start, end, _ = store.work_queue().claims["task"].span
    claimed = calls[start - batch : end - batch]
    store.put_outcomes(start, [Outcome(RETURNED, pickle.dumps(call.key)) for call in claimed])
    store.update(lambda queue: queue.release("task", end))


def test_futures_get_their_results_and_no_calls_or_outcomes_stay():
    keys = MemoryKeys()
    pool = attach(keys)
    futures = submit(pool, "abcde")
    assert futures.pop(1).cancel()
    assert not Store(keys).work_queue().is_waiting(1)
    while Store(keys).work_queue().waiting:
        run_one_claim(keys, count=2)
    assert [future.result(TIMEOUT_S) for future in futures] == list("acde")
    pool.join()
    assert list(keys.values) == ["work_queue"]


def test_a_later_pool_adopts_the_calls_of_a_detached_one():
    keys = MemoryKeys()
    first = attach(keys, is_durable=True)
    abandoned = submit(first, "ab")
    first.join(detach=True)
    assert all("the call continues" in str(future.exception()) for future in abandoned)
    run_one_claim(keys, count=1)

    second = attach(keys, is_durable=True)
    assert second.earlier == {"a": 0, "b": 1}
    assert [second.state_of(0), second.state_of(1)] == ["finished", "waiting"]
    futures = [second.adopt(0), second.adopt(1), *submit(second, "c")]
    run_one_claim(keys, count=1)
    run_one_claim(keys, count=1)
    assert [future.result(TIMEOUT_S) for future in futures] == list("abc")
    second.join()


def test_calls_fail_if_no_runner_can_run_them():
    pool = attach(MemoryKeys(), check_runners=lambda _: "no node fits")
    with pytest.raises(WorkerFailed, match="no node fits"):
        pool.add(Call("a", ())).result(TIMEOUT_S)


def test_a_lost_cluster_fails_open_and_later_calls():
    def lose_cluster(_):
        raise Unavailable("no replica answers")

    pool = attach(MemoryKeys(), check_runners=lose_cluster)
    with pytest.raises(Unavailable, match="no replica answers"):
        pool.add(Call("a", ())).result(TIMEOUT_S)
    with pytest.raises(Unavailable, match="has lost its cluster"):
        pool.add(Call("b", ()))


@pytest.mark.parametrize("runner_dies", [False, True])
def test_only_calls_that_no_runner_has_had_can_be_cancelled(runner_dies):
    keys = MemoryKeys()
    pool = attach(keys)
    with pool._changed:  # so that they form one batch
        futures = [pool.add(Call(name, ())) for name in "abcde"]
    pool.flush()
    store = Store(keys)
    store.work_queue()
    store.update(lambda queue: queue.claim("task", 1, count=3, batch_end=5))
    if runner_dies:
        store.update(lambda queue: queue.note_death("task"))
        store.update(lambda queue: queue.release("task", first_open=0))
    assert [future.cancel() for future in futures[:4]] == [False, False, False, True]
    pool.cancel_all()
    assert [future.cancelled() for future in futures] == [False, False, False, True, True]
    assert not wait(futures[3:], TIMEOUT_S).not_done
    assert store.work_queue().open_ranges() == [(0, 3)]
    pool.join(detach=True)


class MemoryBlobs(dict):
    put = dict.__setitem__
    delete = dict.pop
    names = dict.keys


def test_an_argument_stays_until_its_last_call_ends_also_in_a_later_run():
    keys = MemoryKeys()
    blobs = MemoryBlobs()
    arguments = Arguments(blobs)
    first = attach(keys, is_durable=True, arguments=arguments)
    for letters in "ab", "bc":
        call = arguments.put([memoryview(it.encode() * 100_000) for it in letters])
        first.add(call._replace(key=letters))
    first.join(detach=True)
    run_one_claim(keys, count=1)

    arguments = Arguments(blobs)
    second = attach(keys, is_durable=True, arguments=arguments)

    def stored():
        arguments.delete_unused()
        return bytes(data[0] for data in blobs.values())

    assert stored() == b"abc", "a process that only looks deletes nothing"
    arguments.take_over()
    assert stored() == b"bc"
    assert second.adopt(1).cancel()
    second.join()
    assert stored() == b""
