"""Checks that this version reads the data and the messages of each release
(docs/reference/compatibility.md)."""

import json
import lzma
import tarfile
from pathlib import Path

import pytest
from descriptors import breaking_changes, compile_protos
from dev_cluster import BIN
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from one_replica import CLUSTER_NAME, PEERS, OneReplica

RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/answers.json"))

pytestmark = pytest.mark.processes


@pytest.fixture(params=RELEASES, ids=lambda folder: folder.name)
def release(request):
    """The folder with the fixtures of a release."""
    return request.param


@pytest.fixture
def replica(tmp_path):
    if not BIN:
        pytest.skip("RAFTGRID_BIN must name the folder with gridctl, controld and workerd")
    with OneReplica(tmp_path / "cluster") as made:
        yield made


def released_descriptors(release):
    return FileDescriptorSet.FromString(
        lzma.decompress((release / "descriptors.binpb.xz").read_bytes())
    )


def assert_keeps(old, new, where):
    """Checks that the JSON `new` has all of `old`. It may have more fields, and other texts for
    people."""
    if isinstance(old, dict):
        for name in old:
            if not name.endswith("reason"):
                assert name in new, f"{where}: {name} is missing"
                assert_keeps(old[name], new[name], f"{where}: {name}")
    elif isinstance(old, list):
        assert len(old) == len(new), where
        for old_item, new_item in zip(old, new):
            assert_keeps(old_item, new_item, where)
    else:
        assert old == new, where


def assert_continues(release, replica, tmp_path):
    """Checks that the cluster gives the release's answers, has its files, and trains on to its
    bits."""
    answers = json.loads((release / "answers.json").read_text())
    for question, answer in answers.items():
        assert_keeps(answer, replica.json(*question.split()), question)
    replica.run("artifact", "get", "notes@1", tmp_path / "notes")
    assert (tmp_path / "notes").read_bytes() == bytes(range(256)) * 1024
    assert "done" in replica.run("job", "logs", "elements").stdout

    whole = answers["job audit whole"]
    replica.run("job", "resume", "half", "--rounds", whole["rounds"], "--watch")
    half = replica.json("job", "audit", "half", "--recompute")
    assert (half["model_sha256"], half["accepted"]) == (whole["model_sha256"], whole["accepted"])


def test_there_is_a_release():
    assert RELEASES


def test_a_replica_continues_with_the_data_of_a_release(release, replica, tmp_path):
    with tarfile.open(release / "data.tar.xz") as archive:
        archive.extractall(replica.folder)
    replica.start()
    assert_continues(release, replica, tmp_path)


def test_a_backup_of_a_release_is_restored(release, replica, tmp_path):
    backup = tmp_path / "backup.tar"
    backup.write_bytes(lzma.decompress((release / "backup.tar.xz").read_bytes()))
    replica.run("cluster", "verify-backup", backup)
    replica.run(
        "cluster",
        "restore",
        backup,
        "--into",
        replica.folder,
        "--cluster-name",
        CLUSTER_NAME,
        "--peers",
        PEERS,
    )
    replica.start()
    assert_continues(release, replica, tmp_path)


def test_the_messages_of_a_release_keep_their_fields(release):
    assert breaking_changes(released_descriptors(release), compile_protos()) == []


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
def test_a_breaking_change_is_found(release, change):
    changed = released_descriptors(release)
    change(next(file for file in changed.file if file.name == "raftgrid/v1/job.proto"))
    assert len(breaking_changes(released_descriptors(release), changed)) == 1
