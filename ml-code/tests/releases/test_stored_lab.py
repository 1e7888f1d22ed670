"""Starts the machines that a release has left, with today's programs."""

import hashlib
import json
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from dev_cluster import wait_until
from stored_lab import (
    LARGE,
    RELEASES,
    SECRET,
    assert_has_log,
    assert_keeps,
    continue_training,
    recorded,
    unpack,
)

pytestmark = pytest.mark.processes

ON_THIS_MACHINE = ("holders",)
"""A restore places the artifacts again."""


def assert_has_everything(release, admin, tmp_path, gone=()):
    facts = recorded(release)
    for question, answer in facts["answers"].items():
        found = admin.json(*question.split())
        if question == "token ls":
            # A restore adds tokens, and invitations expire.
            answer = [it for it in answer if it["role"] != "invitation"]
            found = [it for it in found if it["token_id"] in [old["token_id"] for old in answer]]
        assert_keeps(answer, found, question, gone)
    for number, (artifact, digest) in enumerate(facts["files"].items()):
        admin.run("artifact", "get", artifact, tmp_path / str(number))
        assert hashlib.sha256((tmp_path / str(number)).read_bytes()).hexdigest() == digest, artifact
    value = subprocess.check_output(admin.command("kv", "get", "large"), env=admin.environ)
    assert value.startswith(LARGE[:200_000])
    is_right = ["sh", "-c", f'test "$PASSWORD" = "{SECRET}"']
    admin.run("task", "run", "--secret", "PASSWORD", "--", *is_right)
    calls = [sys.executable, Path(__file__).parent / "programs/calls.py"]
    assert subprocess.check_output(calls, env=admin.environ, text=True).strip() == facts["call"]
    admin.run("artifact", "get", "saved/checkpoints", tmp_path / "saved")
    assert (tmp_path / "saved/step-3/steps").read_text() == "0 1 2 3"


def assert_continues(release, admin):
    admin.run("job", "resume", "saving")
    admin.wait_for_phase("saving", "completed")
    assert "loaded 0 1\n" in admin.run("job", "logs", "saving").stdout
    continue_training(release, admin, "rounds")


def test_the_machines_of_a_release_start_with_all_that_they_had(stored_lab, tmp_path):
    release, machines = stored_lab
    admin = machines[0]
    assert_has_everything(release, admin, tmp_path)
    assert_continues(release, admin)
    admin.wait_until_green()
    assert_has_log(admin.run("--access=bob.json", "task", "logs", "writer", check=False), "the log")

    # The mirror keeps its files, and gets new ones.
    mirror = admin.home.parent / "mirror"
    [large] = mirror.glob(f"*/blobs/{recorded(release)['files']['large']}")
    assert large.read_bytes() == LARGE
    model = admin.json("job", "describe", "rounds-paused")["model_sha256"]
    wait_until(lambda: any(mirror.glob("*/models/rounds-paused/00000006@*")))
    [named] = mirror.glob("*/models/rounds-paused/00000006@*")
    assert json.loads(named.read_text())["sha256"] == model

    # Any two of the three fragments are enough.
    machines[0].kill()
    machines[1].run("artifact", "get", "large", tmp_path / "large")
    assert (tmp_path / "large").read_bytes() == LARGE


@pytest.mark.parametrize("release", RELEASES, ids=lambda folder: folder.name)
def test_the_backup_of_a_release_is_restored_with_all_that_it_had(release, lab, tmp_path):
    key = unpack(release, tmp_path / "old")[0].folder / "secrets.key"
    with tarfile.open(release / "backup.tar.xz") as archive:
        archive.extractall(tmp_path / "stored")
    [manifest] = (tmp_path / "stored").rglob("manifest.json")
    admin = lab.machine("new")
    admin.start("up", "--preset", "local", "--restore", manifest.parent, "--secrets-key", key)
    assert_has_everything(release, admin, tmp_path, ON_THIS_MACHINE)
    assert_continues(release, admin)
