"""Checkpoints: their files, and their versions in a folder and in a cluster."""

import hashlib
import json
import os
import subprocess
import sys
import threading
from pathlib import Path

import numpy as np
import pytest
import safetensors
import safetensors.numpy
from fake_artifacts import Store
from fake_keys import Replica, Table

import raftgrid
from raftgrid import checkpoint
from raftgrid._client import artifacts
from raftgrid._client.control_plane import Client
from raftgrid._generated import wire_limits
from raftgrid._tensors import nested_values
from raftgrid.errors import Unavailable

SOURCE = Path(raftgrid.__file__).parent.parent


def equal(left, right):
    if isinstance(left, (np.ndarray, np.generic)):
        return (
            type(left) is type(right)
            and left.dtype == right.dtype
            and np.array_equal(left, right, equal_nan=left.dtype.kind in "fc")
        )
    if isinstance(left, dict):
        return list(left) == list(right) and all(equal(left[key], right[key]) for key in left)
    if isinstance(left, (list, tuple)):
        return (
            type(left) is type(right) and len(left) == len(right) and all(map(equal, left, right))
        )
    return type(left) is type(right) and left == right


def value():
    rng = np.random.default_rng(5)
    rng.standard_normal(3)
    return {
        "params": {
            "w": np.arange(6, dtype=np.float32).reshape(2, 3),
            "n": np.array(3),
            "none": np.zeros((0, 2), np.float16),
        },
        "state": {
            "rng": rng.bit_generator.state,  # whole numbers of 128 bits
            "optimizer": {
                "state": {0: {"step": np.float64(2.5)}, 1: {}},
                "groups": [{"lr": 0.1, "betas": (0.9, 0.999)}],
            },
            "text": "ä\n",
            "nothing": None,
            "yes": True,
            "raw": b"\x00\xff",
            "$": {"tensor": 0},
            "nan": np.array([np.nan, np.inf, -0.0]),
            "strided": np.arange(12, dtype=">i4").reshape(3, 4)[:, ::2],
        },
    }


def test_a_value_survives_and_always_gives_the_same_bytes():
    data = nested_values.pack(value(), {"version": "7"})
    found, metadata = nested_values.unpack(data)
    expected = value()
    expected["state"]["strided"] = expected["state"]["strided"].astype("<i4")
    assert equal(found, expected) and metadata == {"version": "7"}
    assert (
        nested_values.pack(found, metadata) == data == nested_values.pack(value(), {"version": "7"})
    )
    rng = np.random.default_rng()
    rng.bit_generator.state = found["state"]["rng"]
    again = np.random.default_rng(5)
    again.standard_normal(3)
    assert rng.random() == again.random()


def test_the_safetensors_library_can_read_a_checkpoint(tmp_path):
    path = tmp_path / "x.safetensors"
    path.write_bytes(nested_values.pack(value(), {"version": "7"}))
    loaded = safetensors.numpy.load_file(path)
    assert (
        loaded["params.w"].tolist() == [[0, 1, 2], [3, 4, 5]]
        and loaded["state.optimizer.state.0.step"] == 2.5
    )
    with safetensors.safe_open(path, "numpy") as opened:
        assert opened.metadata()["version"] == "7"


def test_unsupported_values_and_corrupt_files_are_refused(tmp_path):
    for wrong, match in [
        ({"state": {"f": print}}, "`state.f` is a builtin_function"),
        ({"state": [1, {2}]}, "`state.1` is a set"),
        ({"x": np.array(["a"])}, "`x` has dtype <U1"),
        ({"x" * 2000: np.zeros(1)}, "more than 1024 bytes"),
    ]:
        with pytest.raises(raftgrid.TensorFileError, match=match):
            nested_values.pack(wrong, {})
    with pytest.raises(raftgrid.TensorFileError, match="another format"):
        nested_values.unpack(safetensors.numpy.save({"a": np.zeros(3)}))
    data = nested_values.pack(value(), {})
    for length in (0, 7, 8, 100, len(data) - 1):
        with pytest.raises(raftgrid.TensorFileError):
            nested_values.unpack(data[:length])
    rng = np.random.default_rng(1)
    for _ in range(1000):
        torn = bytearray(data)
        for at in rng.integers(0, len(data), size=rng.integers(1, 4)):
            torn[at] ^= int(rng.integers(1, 256))
        try:
            nested_values.unpack(
                bytes(torn)
            )  # a changed element is a value as well; the SHA-256 of the artifact is against that
        except raftgrid.TensorFileError:
            pass


def test_arrays_with_the_same_name_are_kept_apart():
    tricky = {
        "a": {"b": np.ones(1)},
        "a.b": np.zeros(1),
        "": np.full(1, 2.0),
        "__metadata__": np.full(1, 3.0),
    }
    assert equal(nested_values.unpack(nested_values.pack(tricky, {}))[0], tricky)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTGRID_CHECKPOINTS", str(tmp_path / "checkpoints"))
    return tmp_path / "checkpoints"


def test_the_newest_version_is_loaded_and_old_ones_are_deleted(folder):
    job = raftgrid.init()
    assert job.checkpoint.load() is None and job.checkpoint.load(version=3) is None
    params = {"w": np.zeros(2, np.float32)}
    for epoch in range(5):
        params["w"] += 1
        assert job.checkpoint.save(params, {"epoch": epoch}) == epoch + 1
    assert job.checkpoint.save({"w": np.zeros(1)}, name="other") == 1
    other = raftgrid.init()
    checkpoints = params["w"]
    checkpoints[:] = 0
    found = other.checkpoint.load(params)
    assert (
        (found.version, found.state) == (5, {"epoch": 4})
        and found.params is params
        and params["w"] is checkpoints
    )
    assert checkpoints.tolist() == [5, 5]
    assert other.checkpoint.load(version=4).params["w"].tolist() == [4, 4]
    assert other.checkpoint.load(version=1) is None
    names = sorted(path.name for path in (folder / "checkpoint").iterdir())
    assert names == ["00000003.safetensors", "00000004.safetensors", "00000005.safetensors"]
    assert (
        found.sha256 == hashlib.sha256((folder / "checkpoint" / names[2]).read_bytes()).hexdigest()
    )


def test_wrong_arguments_are_refused(folder):
    job = raftgrid.init()
    for name in ("", "../x", "a/b", ".hidden", "ä", "x" * 65):
        with pytest.raises(ValueError, match="name is"):
            job.checkpoint.save({}, name=name)
        with pytest.raises(ValueError, match="name is"):
            job.checkpoint.load(name=name)
    with pytest.raises(ValueError, match="keep is 0"):
        job.checkpoint.save({}, keep=0)
    job.checkpoint.save({"w": np.zeros(2)})
    target = {"w": np.ones(3)}
    with pytest.raises(raftgrid.TensorFileError, match="tensor `w` has shape"):
        job.checkpoint.load(target)
    assert target["w"].tolist() == [1, 1, 1]
    (folder / "checkpoint" / "00000009.safetensors").write_bytes(b"torn")
    with pytest.raises(raftgrid.TensorFileError, match="failed to read"):
        job.checkpoint.load()
    for what in (lambda: job.kv, lambda: job.artifact("x")):
        with pytest.raises(raftgrid.RaftgridError, match="needs a cluster"):
            what()


def test_concurrent_saves_get_different_versions(folder):
    jobs = [raftgrid.init() for _ in range(4)]
    versions = []

    def save(number):
        for turn in range(5):
            versions.append(jobs[number].checkpoint.save({}, {"who": [number, turn]}, keep=100))

    threads = [threading.Thread(target=save, args=(number,)) for number in range(4)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert sorted(versions) == list(range(1, 21))
    newest = [tuple(jobs[0].checkpoint.load(version=version).state["who"]) for version in versions]
    assert len(set(newest)) == 20


SCRIPT = """
import os, sys
import numpy as np
import raftgrid

job = raftgrid.init()
params = {"w": np.zeros(4)}
start = 0
rng = np.random.default_rng(job.seed)
found = job.checkpoint.load(params)
if found:
    start, rng.bit_generator.state = found.state["epoch"], found.state["rng"]
for epoch in range(start, 6):
    params["w"] += rng.standard_normal(4)
    if os.environ.get("DIE") == str(epoch):
        os._exit(9)
    job.checkpoint.save(params, {"epoch": epoch + 1, "rng": rng.bit_generator.state})
print(params["w"].tobytes().hex())
"""


@pytest.mark.processes
def test_a_killed_script_continues_from_its_checkpoint_with_the_same_result(tmp_path):
    def run(folder, **more):
        environ = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(SOURCE),
            "RAFTGRID_CHECKPOINTS": str(tmp_path / folder),
            **more,
        }
        return subprocess.run(
            [sys.executable, "-c", SCRIPT], env=environ, capture_output=True, text=True, timeout=120
        )

    whole = run("a")
    assert whole.returncode == 0, whole.stderr
    assert run("b", DIE="2").returncode == 9 and run("b", DIE="5").returncode == 9
    assert run("b").stdout == whole.stdout


@pytest.fixture
def cluster():
    table = Table()
    store = Store()
    replicas = [Replica(table, store) for _ in range(3)]
    yield table, store, replicas
    for replica in replicas:
        replica.server.stop(None)


def checkpoints_of(cluster, monkeypatch, task="job/main", epoch=5):
    monkeypatch.setenv("RAFTGRID_TASK", task)
    monkeypatch.setenv("RAFTGRID_JOB", "job")
    monkeypatch.setenv("RAFTGRID_LEASE_EPOCH", str(epoch))
    client = Client([replica.address for replica in cluster[2]])
    return checkpoint.Checkpoints(checkpoint.ClusterStore(task, client))


def test_in_a_cluster_a_key_names_the_artifact_of_the_newest_version(cluster, monkeypatch):
    table, store, replicas = cluster
    checkpoints = checkpoints_of(cluster, monkeypatch)
    assert checkpoints.load() is None
    big = {"w": np.random.default_rng(1).standard_normal(400_000)}
    assert [checkpoints.save(big, {"epoch": epoch}) for epoch in range(3)] == [1, 2, 3]
    assert set(store.names) == {
        "job/main/checkpoint/1",
        "job/main/checkpoint/2",
        "job/main/checkpoint/3",
    }
    assert set(store.kinds) == {"checkpoint"} and set(table.writers) == {("job/main", 5, "job")}
    newest = json.loads(table.rows["checkpoint/job/main/checkpoint"][0])
    assert newest["version"] == 3 and newest["artifact"] == store.names["job/main/checkpoint/3"]
    # Another attempt loads it, although a replica is down and the download breaks twice.
    replicas[0].is_down = True
    one = wire_limits.CHUNK_BYTES_MAX
    store.cuts = [one, 3 * one]
    store.offsets = []
    found = checkpoints_of(cluster, monkeypatch, epoch=6).load()
    assert (found.version, found.state) == (3, {"epoch": 2}) and np.array_equal(
        found.params["w"], big["w"]
    )
    assert store.offsets == [0, one, 3 * one]  # each attempt continues the last one
    store.damage = 1
    store.offsets = []
    assert checkpoints.load().state == {"epoch": 2} and store.offsets == [
        0,
        0,
    ]  # a corrupt download starts again
    assert checkpoints.load(version=1).state == {"epoch": 0} and checkpoints.load(version=9) is None
    assert checkpoints_of(cluster, monkeypatch, task="job/other").load() is None


def test_an_attempt_without_a_lease_cannot_replace_the_newest_version(cluster, monkeypatch):
    table, store, _ = cluster
    old = checkpoints_of(cluster, monkeypatch, epoch=5)
    new = checkpoints_of(cluster, monkeypatch, epoch=6)
    assert old.save({}, "first") == 1
    table.stale_epochs.add(5)
    with pytest.raises(raftgrid.LeaseLost, match="not open"):
        old.save({}, "late")
    assert (
        "job/main/checkpoint/2" in store.names
    )  # the artifact exists, but the key doesn't name it
    assert new.load().state == "first"
    assert new.save({}, "second") == 3
    assert (new.load().version, new.load().state) == (3, "second")


def test_a_trainer_saves_a_checkpoint_after_its_job_has_ended(cluster, monkeypatch):
    cluster[0].ended_jobs.add("job")
    checkpoints = checkpoints_of(cluster, monkeypatch)
    checkpoints.save({"w": np.ones(2, np.float32)})
    assert checkpoints.load() is not None
    assert cluster[0].writers[-1] == ("job/main", 5, ""), "only the newest attempt may write it"


def test_concurrent_saves_in_a_cluster_get_different_versions(cluster, monkeypatch):
    one = checkpoints_of(cluster, monkeypatch)
    two = checkpoints_of(cluster, monkeypatch)
    put = artifacts.put

    def while_others_save(*args):
        monkeypatch.setattr(artifacts, "put", put)
        assert two.save({}, "two") == 1
        return put(*args)

    monkeypatch.setattr(artifacts, "put", while_others_save)
    version = one.save({}, "one")
    assert (
        version == 3 and one.load().state == "one"
    )  # the first attempt used version 2, and failed to set the key
    assert two.load(version=1).state == "two"


def test_a_lost_answer_does_not_save_a_version_twice(cluster, monkeypatch):
    _, store, replicas = cluster
    checkpoints = checkpoints_of(cluster, monkeypatch)
    replicas[0].lost_answers = 1
    assert checkpoints.save({}, 1) == 1 and set(store.names) == {"job/main/checkpoint/1"}
    assert checkpoints.load().state == 1
    for replica in replicas:
        replica.is_down = True
    monkeypatch.setattr(checkpoint.Keys, "__init__", lambda *_: None)
    monkeypatch.setattr(artifacts, "STREAM_TIMEOUT_S", 0.3)
    with pytest.raises(Unavailable):
        artifacts.put(checkpoints._store._client, "x", b"data", "file")
    with pytest.raises(Unavailable):
        artifacts.get(checkpoints._store._client, "101")


def test_the_first_attempt_of_a_download_has_time_for_its_size(cluster, monkeypatch):
    _, store, _ = cluster
    client = checkpoints_of(cluster, monkeypatch)._store._client
    monkeypatch.setattr(artifacts, "STREAM_BYTES_PER_S_MIN", 0.001)
    assert artifacts.get(client, artifacts.put(client, "", b"data", "file")) == b"data"
    assert store.timeouts_s[0] > 2000


def test_old_versions_are_deleted_even_if_an_earlier_save_failed(cluster, monkeypatch):
    table, store, _ = cluster
    checkpoints = checkpoints_of(cluster, monkeypatch)

    def versions():
        return sorted(int(name.rpartition("/")[2]) for name in store.names)

    assert [checkpoints.save({}, n, keep=2) for n in range(3)] == [1, 2, 3] and versions() == [2, 3]
    delete = checkpoint.ClusterStore._delete
    deleted = []

    def die(self, artifacts):
        if deleted:
            raise KeyboardInterrupt
        deleted.append(
            delete(self, artifacts)
        )  # the first call deletes the versions of an earlier save

    monkeypatch.setattr(checkpoint.ClusterStore, "_delete", die)
    with pytest.raises(KeyboardInterrupt):
        checkpoints.save({}, 3, keep=2)
    assert versions() == [2, 3, 4] and checkpoints.load().state == 3
    monkeypatch.setattr(checkpoint.ClusterStore, "_delete", delete)
    assert checkpoints.save({}, 4, keep=2) == 5 and versions() == [4, 5]
    assert checkpoints.save({}, 5, keep=1) == 6 and versions() == [6]
    assert checkpoints.save({}, 6, keep=9) == 7 and versions() == [6, 7]
    assert checkpoints.load(version=6).state == 5 and checkpoints.load(version=5) is None
    # An artifact of an attempt without a lease isn't deleted, because another attempt may use it.
    table.stale_epochs.add(5)
    with pytest.raises(raftgrid.LeaseLost):
        checkpoints.save({}, 7, keep=1)
    assert versions() == [6, 7, 8]


def test_a_corrupt_checkpoint_is_never_loaded(cluster, monkeypatch):
    _, store, _ = cluster
    checkpoints = checkpoints_of(cluster, monkeypatch)
    checkpoints.save({}, 1)
    store.damage = 1000
    with pytest.raises(raftgrid.TransferError, match="5 times: the chunk at offset 0 is corrupt"):
        checkpoints.load()
    store.damage = 0
    artifact = store.names["job/main/checkpoint/1"]
    store.by_id[artifact] = nested_values.pack({"params": {}, "state": 2}, {"version": "1"})
    with pytest.raises(raftgrid.TransferError, match="SHA-256 differs"):
        checkpoints.load()


def test_long_or_unusual_task_ids_are_replaced_by_a_hash(cluster, monkeypatch):
    checkpoints = checkpoints_of(cluster, monkeypatch, task="nightly@2026-01-01T00:00")
    assert checkpoints.save({}, 1) == 1 and checkpoints.load().state == 1
    assert all(checkpoint._OWNER.fullmatch(name) for name in cluster[1].names)


def test_a_bfloat16_array_comes_back():
    ml_dtypes = pytest.importorskip("ml_dtypes")
    value = {"w": np.array([1.0, 0.5, -3.0], ml_dtypes.bfloat16), "step": np.arange(3)}
    found, _ = nested_values.unpack(nested_values.pack(value, {}))
    assert found["w"].dtype == ml_dtypes.bfloat16 and np.array_equal(found["w"], value["w"])
    assert np.array_equal(found["step"], value["step"])
