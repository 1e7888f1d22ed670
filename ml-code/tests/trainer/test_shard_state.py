"""The states of shards, with a fake workerd."""

import os
import pickle
import signal
import threading
from types import SimpleNamespace

import grpc
import numpy as np
import pytest
from fake_artifacts import Store
from fake_keys import Replica, Table
from fake_workerd import TOKEN, FakeWorkerd, fail

import raftgrid
from raftgrid import Outcome
from raftgrid._client import artifacts
from raftgrid._client.control_plane import client_from_environment
from raftgrid._generated import wire_limits
from raftgrid._generated.wire_limits import REPLAYED_ROUNDS_MAX
from raftgrid._tensors.tensor_file import File
from raftgrid._trainer import memory, workerd_backend
from raftgrid._trainer.backend import StateId, StepInfo, StoredState
from raftgrid._trainer.held_states import Held, HeldStates
from raftgrid._trainer.snapshot import Snapshot

ROUNDS = 5
SHARDS = 2
GONE = fail(grpc.StatusCode.NOT_FOUND, "model 0 is no longer kept")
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
    client = client_from_environment()
    workerd.store_state = lambda data: artifacts.put(client, "", File([data]), "shard-state")
    yield workerd
    workerd.halt()
    replica.server.stop(None)


@pytest.fixture
def large(monkeypatch):
    monkeypatch.setattr(wire_limits, "SMALL_STATE_BYTES_MAX", 0)


def train(job, until=None, noise=0.0, at_the_end=lambda: None):
    """Trains with a state, rows and random numbers, and leaves before the step `until`. Returns the
    round, shard and outcome of each replay."""
    replays = []
    job.init_model({"w": np.zeros((2, 128), np.float32)}, raftgrid.DiLoCo(), bits=4)
    for step in job.rounds():
        if (step.round, step.shard) == until:
            at_the_end()
            break
        weights = step.load()["w"]
        momentum = np.zeros_like(weights) if step.state is None else step.state["momentum"]
        momentum += (
            weights
            - DATA[step.rows(len(DATA), 5)].mean(axis=0)
            + np.random.rand()
            + step.epoch
            + noise
        )
        is_empty = (step.round, step.shard) == (2, 1)
        result = (
            step.skip()
            if is_empty
            else step.push_delta(None, {"w": weights - momentum / 8}, state={"momentum": momentum})
        )
        momentum[:] = np.nan  # the push has made a copy
        replays += [(step.round, step.shard, result.outcome)] if step.is_replay else []
    return replays


def local_model(monkeypatch, rounds=ROUNDS):
    monkeypatch.delenv("RAFTGRID_TASK_API")
    job = raftgrid.init(rounds=rounds, num_shards=SHARDS, seed=7)
    train(job)
    job.load_final()
    return job._trainer._model


@pytest.mark.parametrize("is_large", [False, True])
@pytest.mark.parametrize(
    "deaths", [[], [(1, 0)], [(2, 1), (3, 0), (3, 1), (4, 1)], [(4, 0), (1, 1)]]
)
def test_new_processes_change_no_bit(workerd, monkeypatch, request, is_large, deaths):
    if is_large:
        request.getfixturevalue("large")
    replays = [replay for until in [*deaths, None] for replay in train(raftgrid.init(), until)]
    assert all(outcome is Outcome.DUPLICATE for *_, outcome in replays)
    assert bool(replays) == (is_large and bool(deaths))
    assert len(workerd.first_chunks) == ROUNDS * SHARDS, "a replay sends nothing"
    if not deaths:
        assert not workerd.store.offsets, "no state is downloaded"
    assert workerd.models[-1] == local_model(monkeypatch)


def test_a_new_process_replays_nothing_if_a_worker_has_the_state(workerd, large, monkeypatch):
    workerd.is_new_machine_each_time = False
    for until in [(1, 0), (3, 1), None]:
        assert not train(raftgrid.init(), until)
    assert workerd.models[-1] == local_model(monkeypatch)


def test_a_worker_that_cannot_open_the_files_of_a_state_gets_its_bytes(workerd):
    backend = raftgrid.init()._backend
    data = os.urandom(2 * wire_limits.SMALL_STATE_BYTES_MAX + 1)
    name = StateId(0, 1, b"digest")
    backend.keep_state(name, Snapshot.copy_of(File([data])))
    assert workerd.calls.count("KeepState") == 2 and bytes(backend.get_held_state(name)) == data


def test_a_trainer_stores_the_states_itself_if_its_worker_cannot(workerd, large, monkeypatch):
    workerd.faults["KeepState"] = ROUNDS * SHARDS * [fail(grpc.StatusCode.INTERNAL, "no space")]
    assert not train(raftgrid.init(), until=(3, 1)) and not train(raftgrid.init())
    assert workerd.models[-1] == local_model(monkeypatch)


def test_a_large_state_delays_a_gradient_only_at_the_limit(workerd, large, monkeypatch):
    workerd.rounds = REPLAYED_ROUNDS_MAX + 2
    assert not train(raftgrid.init(), until=(REPLAYED_ROUNDS_MAX + 1, 0))
    replayed = [first.replayed_rounds for first in workerd.first_chunks if first.shard == 0]
    assert replayed == [*range(1, REPLAYED_ROUNDS_MAX + 1), 1]
    assert len(train(raftgrid.init())) == SHARDS
    assert workerd.models[-1] == local_model(monkeypatch, workerd.rounds)


def test_a_replay_ends_when_the_job_no_longer_needs_its_step(workerd, large):
    train(raftgrid.init(), until=(4, 0))
    workerd.num_shards = 1
    workerd.faults["GetModel"] = [lambda *_: setattr(workerd, "rounds", 4)]
    assert len(train(raftgrid.init())) == 1


def test_at_sigterm_the_states_are_stored_and_the_handler_of_the_script_runs(
    workerd, large, monkeypatch
):
    signals = []
    before = signal.signal(signal.SIGTERM, lambda *_: signals.append("the script's"))
    try:
        train(
            raftgrid.init(), until=(3, 1), at_the_end=lambda: os.kill(os.getpid(), signal.SIGTERM)
        )
    finally:
        signal.signal(signal.SIGTERM, before)
    assert signals == ["the script's"] and not train(raftgrid.init())
    assert workerd.models[-1] == local_model(monkeypatch)


def test_a_sigterm_during_the_copy_of_a_state_stores_that_state(workerd, large, monkeypatch):
    workerd.num_shards = 1
    detached = Snapshot.detached
    store_all = HeldStates.store_all
    may_copy = threading.Event()

    def note_and_store(states):
        if states.keeping.locked():
            may_copy.set()
        store_all(states)
        may_copy.set()

    def stop_and_copy(state):
        if len(workerd.first_chunks) == 2:
            os.kill(os.getpid(), signal.SIGTERM)
            assert may_copy.wait(60)
        return detached(state)

    before = signal.signal(signal.SIGTERM, lambda *_: None)
    try:
        with monkeypatch.context() as patches:
            patches.setattr(HeldStates, "store_all", note_and_store)
            patches.setattr(Snapshot, "detached", stop_and_copy)
            train(raftgrid.init(), until=(2, 0))
    finally:
        signal.signal(signal.SIGTERM, before)
    assert may_copy.is_set() and not train(raftgrid.init())


@pytest.mark.parametrize("shards, expected", [(1, [False, True, True]), (2, [False] * 6)])
def test_a_step_is_continued_only_after_the_last_step_of_its_own_shard(
    workerd, large, shards, expected
):
    workerd.num_shards = shards
    workerd.rounds = 3
    job = raftgrid.init()
    job.init_model({"w": np.zeros(1)})
    assert [
        step.is_continued for step in job.rounds() if step.push(step.load(), state=1).ok
    ] == expected


def test_a_replay_that_differs_is_logged_and_reported(workerd, large, caplog):
    train(raftgrid.init(), until=(1, 0))
    assert train(raftgrid.init(), noise=1.0) == [
        (0, shard, Outcome.MISMATCH) for shard in range(SHARDS)
    ]
    assert "the replay differs" in caplog.text and len(workerd.models) == ROUNDS + 1
    assert workerd.mismatches == [(0, shard) for shard in range(SHARDS)]


def change_steps(monkeypatch, change):
    step_info = workerd_backend.WorkerdBackend.next_step
    monkeypatch.setattr(
        workerd_backend.WorkerdBackend,
        "next_step",
        lambda backend: (step := step_info(backend)) and change(step),
    )


def test_without_an_old_model_no_gradient_comes_from_a_wrong_state(workerd, large, monkeypatch):
    workerd.num_shards = 1
    train(raftgrid.init(), until=(1, 0))
    workerd.faults["GetModel"] = [GONE, GONE]
    with pytest.raises(raftgrid.RaftgridError, match="needs a replay.*no longer kept"):
        train(raftgrid.init())
    assert len(workerd.first_chunks) == 1
    workerd.faults["GetModel"] = [GONE]
    assert train(raftgrid.init()) == [(0, 0, Outcome.DUPLICATE)]


def test_a_shard_that_has_missed_rounds_continues_without_an_old_model(
    workerd, large, caplog, monkeypatch
):
    train(raftgrid.init(), until=(2, 0))
    change_steps(
        monkeypatch, lambda step: step._replace(replay=step.replay[:1]) if step.round == 2 else step
    )
    workerd.faults["GetModel"] = [GONE]
    assert train(raftgrid.init()) == [(0, 1, Outcome.DUPLICATE)]
    assert "can't be replayed" in caplog.text and len(workerd.models) == ROUNDS + 1


def test_a_step_after_sigterm_leaves_nothing_to_store(large):
    states = HeldStates(SimpleNamespace(put_state=lambda *_: "after 9"))
    states.store_all()
    state = Snapshot([b"state"])
    assert states.for_gradient(StepInfo(9, 0, 1, 0, 9), Held(state), state) == StoredState(
        "after 9"
    )


def test_snapshots_in_memory_and_in_files_can_be_joined_cut_and_pickled():
    parts = [b"abc", os.urandom(wire_limits.SMALL_STATE_BYTES_MAX + 1), b"", b"xyz"]
    joined = Snapshot.join([Snapshot.copy_of(File([part])) for part in parts])
    whole = b"".join(parts)
    pickled = pickle.dumps(joined)
    assert len(pickled) < 1000
    for start, end in [
        (0, len(whole)),
        (1, 2),
        (2, 9),
        (7, len(whole) - 1),
        (5, 5),
        (len(whole) - 2, 2**40),
    ]:
        assert bytes(pickle.loads(pickled).cut(start, end)) == whole[start:end]


def test_a_model_that_cannot_fit_the_memory_is_refused_with_the_numbers(tmp_path):
    files = {
        "proc/meminfo": "MemTotal: 8000000 kB\nSwapTotal: 0 kB",
        "proc/self/status": "Name: python\nRssAnon: 1000000 kB",
        "proc/self/cgroup": "0::/jobs/task",
        "sys/fs/cgroup/jobs/task/memory.max": "max",
        "sys/fs/cgroup/jobs/memory.max": "3000000000",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    memory.check(900_000_000, tmp_path)
    with pytest.raises(
        raftgrid.RaftgridError, match=r"uses 1\.02 GB.* 2\.00 GB more.* limit is 3\.00 GB"
    ):
        memory.check(1_000_000_000, tmp_path)


@pytest.mark.parametrize("lifetime_s, computed", [(3600, [0, 1]), (-1, [0])])
def test_a_trainer_asks_again_for_steps_that_have_waited(
    workerd, monkeypatch, lifetime_s, computed
):
    monkeypatch.setattr(workerd_backend, "_STEPS_LIFETIME_S", lifetime_s)
    backend = raftgrid.init()._trainer.backend
    workerd.models.append(b"")
    shards = [backend.next_step().shard]
    workerd.num_shards = 1  # another trainer has taken shard 1
    shards.append(backend.next_step().shard)
    assert sorted(set(shards)) == computed
