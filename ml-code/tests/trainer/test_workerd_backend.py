"""A job that is connected to workerd. The server is `fake_workerd`."""

import hashlib
import json
import os
import threading

import google_crc32c
import grpc
import numpy as np
import pytest
from fake_artifacts import Store
from fake_keys import Replica, Table
from fake_workerd import TOKEN, FakeWorkerd, fail
from sealed import memfd_create

import raftgrid
from raftgrid import Outcome
from raftgrid._client import artifacts, control_plane
from raftgrid._common import limits
from raftgrid._generated import ml_pb2, types_pb2, wire_limits
from raftgrid._tensors import tensor_file
from raftgrid._trainer import workerd_backend

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
STALE_LEASE = fail(
    grpc.StatusCode.FAILED_PRECONDITION, "epoch 5 is not open", types_pb2.REASON_STALE_LEASE
)


@pytest.fixture
def workerd(monkeypatch):
    monkeypatch.setattr(workerd_backend, "RETRY_FIRST_S", 0.001)
    monkeypatch.setattr(workerd_backend, "RETRY_MAX_S", 0.01)
    # The gradients of these tests are tiny, but take the way of large ones.
    monkeypatch.setattr(workerd_backend, "ONE_CHUNK_BYTES_MAX", 0)
    workerd = FakeWorkerd().start()
    monkeypatch.setenv("RAFTGRID_TASK_API", f"127.0.0.1:{workerd.port}")
    monkeypatch.setenv("RAFTGRID_TOKEN", TOKEN)
    yield workerd
    workerd.halt()


def params():
    rng = np.random.default_rng(3)
    return {"w": rng.standard_normal((5, 2)).astype(np.float32), "b": np.zeros(2, np.float64)}


def grads_of(step, model):
    rng = np.random.default_rng(step.seed)
    return {
        name: np.asarray(rng.standard_normal(array.shape), array.dtype)
        for name, array in model.items()
    }


def train(job, model, optimizer=None):
    """Runs all rounds. Returns the outcomes and the final parameters."""
    assert job.init_model(model, optimizer=optimizer or raftgrid.SGD(lr=0.1, momentum=0.9)).ok
    outcomes = []
    for step in job.rounds():
        step.load(model)
        outcomes.append(
            step.push(grads_of(step, model), weight=3 + step.shard, metrics={"loss": 0.5}).outcome
        )
    return outcomes, job.load_final(model)


def local_sha256(monkeypatch, num_shards=2, rounds=2, seed=7):
    with monkeypatch.context() as patch:
        patch.delenv("RAFTGRID_TASK_API")
        job = raftgrid.init(num_shards=num_shards, rounds=rounds, seed=seed)
        train(job, params())
        return job.model_sha256


def test_a_job_makes_the_same_model_as_without_a_cluster(workerd, monkeypatch):
    job = raftgrid.init()
    assert (job.job_id, job.task_id, job.node_id, job.attempt) == ("job-1", "task-1", "node-1", 1)
    assert (job.num_shards, job.num_rounds, job.seed, job.config, job.rank) == (
        2,
        2,
        7,
        {"n": 3},
        0,
    )
    outcomes, final = train(job, params())
    assert outcomes == [Outcome.ACCEPTED] * 4 and workerd.accepted == 4
    assert tensor_file.to_bytes(final) == workerd.models[2]
    assert (
        job.model_sha256
        == hashlib.sha256(workerd.models[2]).hexdigest()
        == local_sha256(monkeypatch)
    )
    job.result({"test_accuracy": np.float64(0.5), "classes": np.arange(2)})
    assert [json.loads(text) for text in workerd.results] == [
        {"test_accuracy": 0.5, "classes": [0, 1]}
    ]
    # Each model is downloaded once, although this process computes two shards.
    assert workerd.model_requests == [(0, 0), (1, 0), (2, 0)]


def test_the_first_chunk_has_round_weight_metrics_and_fingerprint(workerd):
    job = raftgrid.init()
    train(job, params())
    first = workerd.first_chunks[3]
    assert (first.round, first.shard, first.weight, first.metrics_json) == (
        1,
        1,
        4.0,
        b'{"loss":0.5}',
    )
    numeric = json.loads(first.platform_fingerprint)
    assert numeric["numpy"] == np.__version__ and numeric["arch"] and numeric["blas"]["name"]
    assert (
        first.platform_fingerprint
        == json.dumps(numeric, sort_keys=True, separators=(",", ":")).encode()
    )


def test_outcomes_are_returned_and_not_raised(workerd):
    job = raftgrid.init()
    model = params()
    job.init_model(model)
    steps = job.rounds()
    first = next(steps)
    good = grads_of(first, model)
    wrong = dict(good, b=np.ones(3))
    rejected = first.push(wrong)
    assert (
        rejected.outcome is Outcome.REJECTED
        and rejected.reason.startswith("tensor `b` has shape")
        and not rejected.ok
    )
    with pytest.raises(
        raftgrid.RaftgridError,
        match="rejected twice: tensor `w` has dtype F64, the model's has F32",
    ):
        first.push({name: array.astype(np.float64) for name, array in good.items()})
    accepted = first.push(good)
    assert accepted.outcome is Outcome.ACCEPTED and accepted.ok and accepted.position == 42
    assert first.push(good).outcome is Outcome.DUPLICATE
    second = next(steps)
    assert first.push(grads_of(second, model)).outcome is Outcome.MISMATCH
    assert second.push(good).outcome is Outcome.ACCEPTED
    stale = first.push(good)
    assert stale.outcome is Outcome.STALE and not stale.ok
    assert workerd.accepted == 2


def test_an_answer_without_success_is_a_rejection():
    assert workerd_backend._push_result(ml_pb2.Ack()).outcome is Outcome.REJECTED
    assert workerd_backend._push_result(ml_pb2.Ack(success=True)).outcome is Outcome.ACCEPTED
    assert (
        workerd_backend._push_result(ml_pb2.Ack(outcome=ml_pb2.ACK_STALE)).outcome is Outcome.STALE
    )


def test_an_ack_for_a_lost_lease_raises_lease_lost():
    with pytest.raises(raftgrid.LeaseLost, match="lease 5"):
        ack = ml_pb2.Ack(
            outcome=ml_pb2.ACK_STALE,
            reason="lease 5 is not open",
            failure=types_pb2.REASON_STALE_LEASE,
        )
        workerd_backend._push_result(ack)


def test_only_the_first_model_is_taken_and_others_are_compared(workerd, capsys):
    assert raftgrid.init().init_model(params()).outcome is Outcome.ACCEPTED
    assert raftgrid.init().init_model(params()).outcome is Outcome.DUPLICATE
    other = dict(params(), b=np.ones(2))
    assert raftgrid.init().init_model(other).outcome is Outcome.MISMATCH
    assert "the first model differs" in capsys.readouterr().out
    assert workerd.models == [tensor_file.to_bytes(params())]


@pytest.mark.parametrize(
    "method", ["Hello", "InitModel", "NextShards", "GetModel", "SendGradients", "SetResult"]
)
@pytest.mark.parametrize(
    "code", [UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED]
)
def test_every_call_is_retried_during_an_election(workerd, monkeypatch, method, code):
    workerd.faults[method] = [fail(code, "no leader")] * 5
    job = raftgrid.init()
    outcomes, _ = train(job, params())
    job.result({})
    assert workerd.faults[method] == [] and outcomes == [Outcome.ACCEPTED] * 4
    assert job.model_sha256 == local_sha256(monkeypatch)


def test_a_gradient_counts_once_if_its_answer_is_lost(workerd, monkeypatch):
    workerd.faults["after SendGradients"] = [fail(UNAVAILABLE, "connection reset")]
    job = raftgrid.init()
    outcomes, _ = train(job, params())
    assert outcomes == [Outcome.DUPLICATE] + [Outcome.ACCEPTED] * 3
    assert workerd.accepted == 4 and job.model_sha256 == local_sha256(monkeypatch)


def test_a_push_waits_for_the_restart_of_workerd(workerd, monkeypatch):
    job = raftgrid.init()
    model = params()
    job.init_model(model, optimizer=raftgrid.SGD(lr=0.1, momentum=0.9))
    steps = job.rounds()
    step = next(steps)
    step.load(model)
    workerd.halt()
    answer = []
    pushing = threading.Thread(
        target=lambda: answer.append(step.push(grads_of(step, model), weight=3))
    )
    pushing.start()
    workerd.start()
    pushing.join(timeout=60)
    assert [result.outcome for result in answer] == [Outcome.ACCEPTED]


@pytest.mark.parametrize("method", ["InitModel", "NextShards", "GetModel", "SendGradients"])
def test_a_stale_lease_raises_lease_lost(workerd, method):
    workerd.faults[method] = [STALE_LEASE]
    job = raftgrid.init()
    with pytest.raises(raftgrid.LeaseLost, match="epoch 5"):
        train(job, params())
    assert workerd.calls.count(method) == 1


def test_should_stop_asks_workerd(workerd, monkeypatch):
    monkeypatch.setattr(raftgrid.job, "SHOULD_STOP_CACHE_S", 0.0)
    job = raftgrid.init()
    assert job.should_stop is False
    workerd.faults["ShouldStop"] = [fail(UNAVAILABLE)]
    assert job.should_stop is False and workerd.faults["ShouldStop"] == []
    workerd.faults["ShouldStop"] = [STALE_LEASE]
    with pytest.raises(raftgrid.LeaseLost):
        _ = job.should_stop
    workerd.stop = True
    assert job.should_stop is True


def test_rounds_end_when_the_task_must_stop(workerd):
    job = raftgrid.init()
    job.init_model(params())
    workerd.num_shards = 0  # so there are no steps
    workerd.stop = True
    assert list(job.rounds()) == []


def test_other_errors_have_the_status_and_message(workerd, monkeypatch):
    workerd.faults["InitModel"] = [fail(grpc.StatusCode.FAILED_PRECONDITION, "no job")]
    with pytest.raises(
        raftgrid.RaftgridError, match="InitModel: FAILED_PRECONDITION: no job"
    ) as caught:
        raftgrid.init().init_model(params())
    assert not isinstance(caught.value, raftgrid.LeaseLost)
    monkeypatch.setenv("RAFTGRID_TOKEN", "another")
    with pytest.raises(raftgrid.AccessDenied, match="Hello is denied: wrong token"):
        raftgrid.init()


def test_a_refused_gradient_ends_the_script_and_is_not_sent_again(workerd):
    job = raftgrid.init()
    job.init_model(params())
    step = next(job.rounds())
    workerd.faults["SendGradients"] = [
        fail(grpc.StatusCode.INVALID_ARGUMENT, "metrics_json: too long")
    ]
    with pytest.raises(
        raftgrid.RaftgridError, match="SendGradients: INVALID_ARGUMENT: metrics_json: too long"
    ):
        step.push(params())
    assert workerd.calls.count("SendGradients") == 1


def test_retries_end_when_the_parent_process_has_ended(workerd, monkeypatch):
    job = raftgrid.init()
    workerd.faults["InitModel"] = [fail(UNAVAILABLE)] * 1000
    monkeypatch.setattr("os.getppid", lambda: 1)
    with pytest.raises(raftgrid.LeaseLost, match="is gone"):
        job.init_model(params())


def big_params():
    rng = np.random.default_rng(1)
    return {"w": rng.standard_normal(900_001).astype(np.float32)}  # 3.4 chunks


def test_a_model_of_several_chunks_is_joined(workerd):
    job = raftgrid.init()
    job.init_model(big_params())
    step = next(job.rounds())
    assert len(workerd.models[0]) > 3 * wire_limits.CHUNK_BYTES_MAX
    loaded = step.load()
    assert loaded["w"].tobytes() == big_params()["w"].tobytes()
    assert step.push(loaded).outcome is Outcome.ACCEPTED


def test_a_broken_download_continues_at_the_last_chunk(workerd):
    job = raftgrid.init()
    job.init_model(big_params())
    broken = [2, 3]

    def breaks(chunk, context):
        if broken and chunk.offset == broken[0] * wire_limits.CHUNK_BYTES_MAX:
            broken.pop(0)
            context.abort(UNAVAILABLE, "moved")

    workerd.damage_chunk = breaks
    assert next(job.rounds()).load()["w"].tobytes() == big_params()["w"].tobytes()
    chunk = wire_limits.CHUNK_BYTES_MAX
    assert workerd.model_requests == [(0, 0), (0, 2 * chunk), (0, 3 * chunk)]


def test_a_corrupt_chunk_is_fetched_again_a_few_times(workerd):
    job = raftgrid.init()
    job.init_model(big_params())
    left = [1]

    def damage(chunk, _context):
        if chunk.offset == wire_limits.CHUNK_BYTES_MAX and left[0] > 0:
            left[0] -= 1
            chunk.data = b"\x00" + chunk.data[1:]

    workerd.damage_chunk = damage
    step = next(job.rounds())
    assert step.load()["w"].tobytes() == big_params()["w"].tobytes()
    assert workerd.model_requests == [(0, 0), (0, wire_limits.CHUNK_BYTES_MAX)]
    left[0] = 1000
    with pytest.raises(
        raftgrid.TransferError, match="crc32c of the chunk at offset 1048576 is wrong"
    ):
        next(raftgrid.init().rounds()).load()


def test_a_model_with_a_wrong_digest_or_version_is_never_loaded(workerd):
    job = raftgrid.init()
    job.init_model(params())
    step = next(job.rounds())

    def other_bytes(chunk, _context):
        # A valid file of another model. Only the model id of the step shows it.
        data = tensor_file.to_bytes(dict(params(), b=np.ones(2)))
        chunk.data = data
        chunk.crc32c = google_crc32c.value(data)
        chunk.model_blake3 = tensor_file.File([data]).blake3()
        chunk.model_id = b"another"

    workerd.damage_chunk = other_bytes
    with pytest.raises(raftgrid.TransferError, match="not the requested model"):
        step.load()

    def same_digest(chunk, _context):
        # Only the BLAKE3 of the whole file shows these wrong bytes.
        chunk.data = bytes(reversed(chunk.data))
        chunk.crc32c = google_crc32c.value(chunk.data)

    workerd.damage_chunk = same_digest
    with pytest.raises(raftgrid.TransferError, match="BLAKE3 differs"):
        step.load()
    workerd.damage_chunk = lambda chunk, _context: setattr(chunk, "version", 9)
    with pytest.raises(raftgrid.RaftgridError, match="requested model 0, received 9"):
        step.load()


def test_models_and_gradients_are_shared_if_workerd_supports_that(workerd, monkeypatch):
    workerd.names_files = True
    job = raftgrid.init()
    outcomes, final = train(job, params())
    assert outcomes == [Outcome.ACCEPTED] * 4
    first_model = len(tensor_file.to_bytes(params()))
    assert workerd.streamed_bytes == first_model, "nothing but model 0 was streamed"
    assert (
        job.model_sha256
        == hashlib.sha256(workerd.models[2]).hexdigest()
        == local_sha256(monkeypatch)
    )
    final["w"][0, 0] = 7.0  # the loaded arrays can be changed
    assert next(iter(workerd.kept_files)).location


def test_a_small_gradient_is_one_message_and_no_file(workerd, monkeypatch):
    monkeypatch.setattr(workerd_backend, "ONE_CHUNK_BYTES_MAX", limits.ONE_CHUNK_BYTES_MAX)
    workerd.names_files = True
    job = raftgrid.init()
    outcomes, _ = train(job, params())
    assert outcomes == [Outcome.ACCEPTED] * 4
    assert workerd.streamed_bytes == 5 * len(tensor_file.to_bytes(params())), (
        "model 0 and four gradients"
    )
    assert job.model_sha256 == local_sha256(monkeypatch)


@pytest.mark.parametrize("wrong", ["1 2 3", "x", "{pid} 99999 {inode}", "{pid} {descriptor} 1"])
def test_a_model_is_streamed_if_its_file_is_missing(workerd, wrong):
    workerd.names_files = True

    def location_of(file):
        pid, descriptor, inode = file.location.split()
        return wrong.format(pid=pid, descriptor=descriptor, inode=inode)

    workerd.location_of = location_of
    model = params()
    outcomes, _ = train(raftgrid.init(), model)
    assert outcomes == [Outcome.ACCEPTED] * 4 and len(workerd.kept_files) == 1, (
        "the next models are streamed at once"
    )


def test_a_file_without_seals_is_not_read(workerd, tmp_path):
    workerd.names_files = True
    data = []

    def location_of(file):
        plain = open(tmp_path / "plain", "wb+")
        data.append(plain)
        plain.write(workerd.models[0])
        plain.flush()
        return f"{os.getpid()} {plain.fileno()} {os.fstat(plain.fileno()).st_ino}"

    workerd.location_of = location_of
    assert raftgrid.init().init_model(params()).ok
    assert next(raftgrid.init().rounds()).load()["w"].tobytes() == params()["w"].tobytes()
    assert len(workerd.model_requests) == 2 and len(data) == 1


def test_a_gradient_is_streamed_if_workerd_cannot_open_its_file(workerd):
    workerd.names_files = True
    workerd.opens_files = False
    outcomes, _ = train(raftgrid.init(), params())
    assert outcomes == [Outcome.ACCEPTED] * 4
    assert workerd.calls.count("SendGradients") == 5, "one attempt with a file, and four streams"


@pytest.mark.parametrize("has_memfd", [True, False])
def test_all_gradients_are_copied_into_one_buffer(workerd, monkeypatch, has_memfd):
    monkeypatch.setattr(os, "memfd_create", memfd_create, raising=False)
    if not has_memfd:
        monkeypatch.delattr(os, "memfd_create")
    outcomes, _ = train(raftgrid.init(), params())
    assert outcomes == [Outcome.ACCEPTED] * 4
    assert workerd.buffers == workerd.buffers[:1] * 4


def test_a_buffer_gets_no_other_gradient_while_a_broken_call_may_read_it(workerd):
    workerd.faults["SendGradients"] = [fail(grpc.StatusCode.UNAVAILABLE)]
    train(raftgrid.init(), params())
    broken, retried, *later = workerd.buffers
    assert retried == broken and later == later[:1] * 3 and later[0] != broken


def test_a_gradient_is_streamed_if_the_machine_has_no_shared_memory(workerd, monkeypatch):
    def is_full(*_arguments):
        raise OSError("no space left on device")

    monkeypatch.setattr(os, "posix_fallocate", is_full)
    outcomes, _ = train(raftgrid.init(), params())
    assert outcomes == [Outcome.ACCEPTED] * 4 and not workerd.buffers


def test_a_sealed_file_of_another_model_is_never_loaded(workerd):
    workerd.names_files = True
    job = raftgrid.init()
    job.init_model(params())
    step = next(job.rounds())
    workerd.damage_chunk = lambda chunk, _context: setattr(chunk, "model_id", b"another")
    with pytest.raises(raftgrid.TransferError, match="not the requested model"):
        step.load()
    workerd.damage_chunk = lambda chunk, _context: setattr(chunk, "version", 9)
    with pytest.raises(raftgrid.RaftgridError, match="requested model 0, received 9"):
        step.load()


def test_the_states_of_shards_outlive_an_outage_of_the_replicas(workerd, monkeypatch):
    store = Store()
    replica = Replica(Table(), store)
    monkeypatch.setenv("RAFTGRID_ENDPOINTS", replica.address)
    monkeypatch.setattr(artifacts, "STREAM_TIMEOUT_S", 0.3)
    monkeypatch.setattr(control_plane, "RETRY_MAX_S", 0.05)
    refusals = []

    def refuse_often(context):
        # Longer than the timeout, since a pause has at least 25 ms.
        refusals.append(1)
        if len(refusals) % 20:
            context.abort(UNAVAILABLE, "no leader")

    monkeypatch.setattr(replica, "check", refuse_often)
    job = raftgrid.init()
    job.init_model(params())
    seen = []
    for step in job.rounds():
        seen.append(step.state)
        assert step.push(params(), state=(step.round, step.shard)).ok
    assert seen == [None, None, (0, 0), (0, 1)] and store.puts == 4 and len(refusals) == 4 * 20
    replica.server.stop(None)


def test_a_forked_process_gets_an_error_instead_of_hanging(workerd, monkeypatch):
    monkeypatch.setenv("RAFTGRID_ENDPOINTS", "127.0.0.1:1")
    job = raftgrid.init()
    for call in (
        lambda: job.artifact("x"),
        lambda: job.should_stop,
        lambda: job.kv.get("x"),
        raftgrid.init,
    ):
        child = os.fork()
        if child == 0:
            try:
                call()
            except raftgrid.RaftgridError as error:
                os._exit(7 if "was forked from one" in str(error) else 2)
            finally:
                os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert job.should_stop is False


def test_a_second_rejection_raises_although_another_step_came_between(workerd):
    job = raftgrid.init()
    job.init_model(params())
    steps = job.rounds()
    wrong = dict(params(), b=np.ones(3))
    first = next(steps)
    assert first.push(wrong).outcome is Outcome.REJECTED
    second = next(steps)
    assert second.shard != first.shard and second.push(wrong).outcome is Outcome.REJECTED
    with pytest.raises(raftgrid.RaftgridError, match="rejected twice"):
        first.push(wrong)


def test_a_push_that_does_not_count_is_logged(workerd, caplog):
    job = raftgrid.init()
    job.init_model(params())
    step = next(job.rounds())
    step.push(dict(params(), b=np.ones(3)))
    assert step.push(params()).ok
    (warning,) = [record for record in caplog.records if "doesn't count" in record.getMessage()]
    assert warning.levelname == "WARNING"
    assert repr(step) in warning.getMessage() and "tensor `b` has shape" in warning.getMessage()


def test_a_step_without_a_push_is_an_error(workerd):
    job = raftgrid.init()
    job.init_model(params())
    steps = job.rounds()
    next(steps)
    with pytest.raises(raftgrid.RaftgridError, match="was not pushed"):
        next(steps)


def test_the_log_says_what_makes_a_trainer_slow(workerd, monkeypatch, capsys):
    for platform in "other", "portable":
        monkeypatch.setenv("RAFTGRID_PLATFORM", platform)
        raftgrid.init()
    assert capsys.readouterr().out.count("3 times") == 1


def test_the_code_after_the_loop_does_not_run_in_a_failed_job(workerd):
    job = raftgrid.init()
    job.init_model(params())
    workerd.rounds = 0
    workerd.last_phase = "JOB_REJECTED"
    with pytest.raises(raftgrid.RaftgridError, match="the job failed"):
        list(job.rounds())
