"""Checks that this version reads the data and the messages of one replica of each release
(docs/reference/compatibility.md)."""

import hashlib
import json
import lzma
import os
import subprocess
import tarfile
from pathlib import Path

import pytest
from descriptors import breaking_changes, compile_protos
from dev_cluster import BIN, wait_until
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from one_replica import CLUSTER_NAME, PEERS, OneReplica
from stored_lab import assert_has_log, assert_keeps, recorded

FIXTURES = Path(__file__).parent
OLDEST = FIXTURES / "210795f6"
RENAMED = {"token list": "token ls"}
GONE_SINCE_OLDEST = ("waits",)
"""The changelog has the upgrade steps for these fields."""
GONE_WORKER_CALLS = (
    "AppendLog",
    *(f"GradientChunk.{name}" for name in ("offered_digest", "holder", "is_final_state")),
    *(f"NextShardsRequest.{name}" for name in ("stop", "problem", "awaits_pace", "round")),
    "NextShardsRequest.distrusts_state",
    "NextShardsResponse.pace",
)
"""Only our own programs made these."""

pytestmark = pytest.mark.processes


@pytest.fixture(params=["210795f6", "0.1.0"])
def release(request):
    """The folder with the fixtures of a release."""
    return FIXTURES / request.param


@pytest.fixture
def replica(tmp_path):
    if not BIN:
        pytest.skip("RAFTGRID_BIN must name the folder with gridctl, controld and workerd")
    with OneReplica(tmp_path / "cluster") as made:
        yield made


def released_descriptors():
    packed = (FIXTURES / "0.1.0/descriptors.binpb.xz").read_bytes()
    return FileDescriptorSet.FromString(lzma.decompress(packed))


def unpack(packed, replica):
    with tarfile.open(packed) as archive:
        archive.extractall(replica.folder)


def restore(packed, replica, tmp_path):
    backup = tmp_path / "backup.tar"
    backup.write_bytes(lzma.decompress(packed.read_bytes()))
    replica.run("cluster", "verify-backup", backup)
    cluster = ["--cluster-name", CLUSTER_NAME, "--peers", PEERS]
    replica.run("cluster", "restore", backup, "--into", replica.folder, *cluster)


def assert_answers(answers, replica, gone=()):
    for question, answer in answers.items():
        assert_keeps(answer, replica.json(*RENAMED.get(question, question).split()), question, gone)


def assert_continues(release, replica, tmp_path):
    """Checks that the cluster gives the release's answers, has its files, and trains on to its
    bits."""
    answers = recorded(release)
    assert_answers(answers, replica, GONE_SINCE_OLDEST if release == OLDEST else ())
    replica.run("artifact", "get", "notes@1", tmp_path / "notes")
    assert (tmp_path / "notes").read_bytes() == bytes(range(256)) * 1024
    assert_has_log(replica.run("task", "logs", "elements/0", check=False), "done")

    whole = answers["job audit whole"]
    replica.run("job", "resume", "half", "--rounds", whole["rounds"], "--watch")
    half = replica.json("job", "audit", "half", "--recompute")
    assert (half["model_sha256"], half["accepted"]) == (whole["model_sha256"], whole["accepted"])


def format_of(replica):
    return json.loads((replica.data_dir / "identity").read_text())["format"]


def test_a_replica_continues_with_the_data_of_a_release(release, replica, tmp_path):
    unpack(release / "data.tar.xz", replica)
    replica.start()
    assert_continues(release, replica, tmp_path)
    wait_until(lambda: format_of(replica) > 1)


def test_a_backup_of_a_release_is_restored(release, replica, tmp_path):
    restore(release / "backup.tar.xz", replica, tmp_path)
    replica.start()
    assert_continues(release, replica, tmp_path)


@pytest.mark.parametrize("source", ["data", "backup"])
def test_running_trainings_of_the_oldest_release_arrive_paused(source, replica, tmp_path):
    """The fixture has large and quantized models, outputs, a dag, and a loop with `DiLoCo`."""
    fixture = OLDEST / "trainings"
    if source == "data":
        unpack(fixture / "data.tar.xz", replica)
    else:
        restore(fixture / "backup.tar.xz", replica, tmp_path)
    replica.start()
    facts = recorded(fixture)
    # An evaluation has become a job of the type `python`, with its model as an input.
    assert_answers(facts["answers"], replica, (*GONE_SINCE_OLDEST, "model", "type"))
    for number, (artifact, digest) in enumerate(facts["files"].items()):
        replica.run("artifact", "get", artifact, tmp_path / str(number))
        assert hashlib.sha256((tmp_path / str(number)).read_bytes()).hexdigest() == digest, artifact
    for name in "diloco", "running":
        assert replica.json("job", "describe", name)["phase"] == "paused"

    replica.run("job", "resume", "running", "--watch")
    audit = replica.json("job", "audit", "running")
    assert audit["model_sha256"] == facts["files"]["whole/model@latest"]
    replica.run("job", "rm", "whole", "bits")


@pytest.mark.parametrize("point", ["migration.converted", "migration.installed"])
def test_a_kill_does_not_harm_the_migration(point, replica, tmp_path):
    unpack(OLDEST / "data.tar.xz", replica)
    environ = {**os.environ, "RAFTGRID_CRASH_AT": point}
    assert subprocess.run(replica.replica_command(), env=environ).returncode < 0
    replica.start()
    assert_continues(OLDEST, replica, tmp_path)


def test_a_format_of_a_later_release_is_named_and_not_called_corrupt(replica, tmp_path):
    unpack(FIXTURES / "0.1.0/data.tar.xz", replica)
    (replica.data_dir / "identity").write_text('{"format": 99, "shape": "new"}')
    started = subprocess.run(replica.replica_command(), capture_output=True, text=True)
    (tmp_path / "manifest.json").write_text('{"format": 99, "shape": "new"}')
    verified = replica.run("cluster", "verify-backup", tmp_path, check=False)
    for done in (started, verified):
        assert done.returncode != 0
        assert "has format 99" in done.stderr
        assert "corrupt" not in done.stderr


def test_the_messages_of_a_release_keep_their_fields():
    changes = breaking_changes(released_descriptors(), compile_protos())
    assert [it for it in changes if not any(call in it for call in GONE_WORKER_CALLS)] == []


@pytest.mark.parametrize(
    "change",
    [
        lambda file: setattr(file.message_type[0].field[0], "number", 999),
        lambda file: setattr(file.message_type[0].field[0], "name", "other"),
        lambda file: setattr(
            file.message_type[0].field[0], "type", FieldDescriptorProto.TYPE_SFIXED32
        ),
        lambda file: file.message_type[0].field.pop(),
        lambda file: setattr(file.enum_type[0].value[-1], "number", 999),
        lambda file: file.service[0].method.pop(),
    ],
    ids=["number", "name", "type", "no field", "enum", "no method"],
)
def test_a_breaking_change_is_found(change):
    changed = released_descriptors()
    change(next(file for file in changed.file if file.name == "raftgrid/v1/job.proto"))
    assert len(breaking_changes(released_descriptors(), changed)) == 1
