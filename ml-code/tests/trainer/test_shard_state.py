"""Error feedback and deferred states, with a fake workerd."""

import threading

import grpc
import numpy as np
import pytest
from fake_artifacts import Store
from fake_keys import Replica, Table
from fake_workerd import TOKEN, FakeWorkerd, fail

import raftgrid
from raftgrid import Outcome
from raftgrid._trainer import shard_state, workerd_backend

ROUNDS, SHARDS = 5, 2
DATA = np.random.default_rng(0).standard_normal((23, 2, 128)).astype(np.float32)


@pytest.fixture
def workerd(monkeypatch):
    """A fake workerd. Its `store` has the artifacts."""
    workerd = FakeWorkerd(num_shards=SHARDS, rounds=ROUNDS).start()
    workerd.store = Store()
    replica = Replica(Table(), workerd.store)
    monkeypatch.setenv("RAFTGRID_TASK_API", f"127.0.0.1:{workerd.port}")
    monkeypatch.setenv("RAFTGRID_TOKEN", TOKEN)
    monkeypatch.setenv("RAFTGRID_ENDPOINTS", replica.address)
    yield workerd
    workerd.halt()
    replica.server.stop(None)


def train(job, defers=lambda step: True, until=None, noise=0.0):
    """Trains with a state, rows and random numbers, and leaves before the step `until`. Returns the
    round, shard and outcome of each replay."""
    replays = []
    job.init_model({"w": np.zeros((2, 128), np.float32)}, raftgrid.DiLoCo())
    for step in job.rounds():
        if (step.round, step.shard) == until:
            break
        weights = step.load()["w"]
        momentum = np.zeros_like(weights) if step.state is None else step.state["momentum"]
        momentum += weights - DATA[step.rows(len(DATA), 5)].mean(axis=0) + np.random.rand() + step.epoch + noise
        options = dict(encoding="i4", error_feedback=True, state={"momentum": momentum}, defer_state=defers(step))
        is_empty = (step.round, step.shard) == (2, 1)
        result = step.skip() if is_empty else step.push_delta(None, {"w": weights - momentum / 8}, **options)
        momentum[:] = np.nan  # the push has made a copy
        replays += [(step.round, step.shard, result.outcome)] if step.is_replay else []
    return replays


def local_model(monkeypatch):
    monkeypatch.delenv("RAFTGRID_TASK_API")
    job = raftgrid.init(rounds=ROUNDS, num_shards=SHARDS, seed=7)
    train(job)
    job.load_final()
    return job._trainer._model


@pytest.mark.parametrize("defers", [lambda _: False, lambda _: True, lambda step: step.round % 2 == 1])
@pytest.mark.parametrize("deaths", [[], [(1, 0)], [(2, 1), (3, 0), (3, 1), (4, 1)]])
def test_deferred_states_and_new_processes_change_no_bit(workerd, monkeypatch, defers, deaths):
    replays = [replay for until in [*deaths, None] for replay in train(raftgrid.init(), defers, until)]
    assert all(outcome is Outcome.DUPLICATE for *_, outcome in replays)
    assert len(workerd.first_chunks) == ROUNDS * SHARDS, "a replay sends nothing"
    if not deaths:
        assert not replays and not workerd.store.offsets, "no state is downloaded"
    assert workerd.models[-1] == local_model(monkeypatch)


def test_the_state_is_uploaded_after_the_model_came_and_before_the_push(workerd, monkeypatch):
    uploads, put_state = [], workerd_backend.WorkerdBackend.put_state
    started = threading.Semaphore(0)

    def record(backend, file):
        uploads.append((len(file) > 4000, workerd.model_requests[-1][0]))
        started.release()
        return put_state(backend, file)

    monkeypatch.setattr(workerd_backend.WorkerdBackend, "put_state", record)
    workerd.num_shards = 1
    job = raftgrid.init()
    job.init_model({"w": np.zeros(1)})
    for step in job.rounds():
        assert step.round == 0 or started.acquire(timeout=60)
        step.push(step.load(), state=np.zeros(1000), defer_state=True)
        assert step.round > 0 or started.acquire(timeout=60)
    assert uploads == [(version > 0, version) for version in range(ROUNDS)]


def test_a_replay_that_differs_is_logged(workerd, caplog):
    train(raftgrid.init(), until=(1, 0))
    assert train(raftgrid.init(), noise=1.0) == [(0, shard, Outcome.MISMATCH) for shard in range(SHARDS)]
    assert "the replay differs" in caplog.text and len(workerd.models) == ROUNDS + 1


def test_without_the_old_model_a_shard_continues_with_its_older_state(workerd, caplog):
    train(raftgrid.init(), until=(2, 0))
    workerd.faults["GetModel"] = [fail(grpc.StatusCode.NOT_FOUND, "model 1 is no longer kept")]
    assert train(raftgrid.init()) == [(1, 1, Outcome.DUPLICATE)]
    assert "can't be replayed" in caplog.text and len(workerd.models) == ROUNDS + 1


def test_states_that_do_not_fit_into_memory_are_replayed(workerd, monkeypatch):
    monkeypatch.setattr(shard_state, "HELD_STATES_BYTES_MAX", 1)
    assert len(train(raftgrid.init())) == (ROUNDS - 1) * SHARDS
    assert workerd.models[-1] == local_model(monkeypatch)


def test_the_copy_of_another_trainer_needs_no_download(workerd, monkeypatch):
    accept = workerd._accept

    def accept_a_copy(first, data):
        workerd.store.by_id[first.shard_state_artifact + "0"] = workerd.store.by_id[first.shard_state_artifact]
        first.shard_state_artifact += "0"
        return accept(first, data)

    monkeypatch.setattr(workerd, "_accept", accept_a_copy)
    assert not train(raftgrid.init()) and not workerd.store.offsets


@pytest.mark.parametrize("encoding", ["i4", "i8", "f16", "bf16"])
def test_error_feedback_sends_what_rounding_would_lose(encoding):
    def total(error_feedback):
        job = raftgrid.init(rounds=200)
        job.init_model({"w": np.zeros(2, np.float32), "s": np.zeros((), np.float32)}, raftgrid.SGD(lr=1.0))
        grads = {"w": np.array([1.0, 0.0033], np.float32), "s": np.array(1.0, np.float32)}
        for step in job.rounds():
            step.load()
            assert step.state is None
            for outcome in (Outcome.ACCEPTED, Outcome.DUPLICATE):
                assert step.push(grads, encoding=encoding, error_feedback=error_feedback).outcome is outcome
        return -job.load_final()["w"][1]

    assert abs(total(True) - 0.66) < abs(total(False) - 0.66) / 10


def test_error_feedback_needs_an_encoding():
    job = raftgrid.init()
    job.init_model({"w": np.zeros(1)})
    with pytest.raises(ValueError, match="needs an encoding"):
        next(job.rounds()).push({"w": np.zeros(1)}, error_feedback=True)
