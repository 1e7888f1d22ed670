"""Upgrades a cluster of the last release, one machine after another. The campaign `upgrade` builds
that release into the folder of PREVIOUS_RELEASE."""

import os
from pathlib import Path

import pytest
from dev_cluster import BIN, SOURCES, wait_until
from stored_lab import LARGE

pytestmark = [pytest.mark.processes, pytest.mark.campaign]

SCRIPT = """
import pathlib, sys, time

out = pathlib.Path("out")
out.mkdir(exist_ok=True)
restored = [it.read_text() for it in out.iterdir()]
while not pathlib.Path(sys.argv[1], "end").exists():
    for wanted in sorted(pathlib.Path(sys.argv[1]).glob("step-*")):
        if not (out / wanted.name).exists():
            (out / wanted.name).write_text(" ".join(sorted(it.name for it in out.iterdir())))
    time.sleep(0.1)
"""


def start_saver(user, steps):
    steps.mkdir()
    (user.home / "job").mkdir()
    (user.home / "job/save.py").write_text(SCRIPT)
    flags = ["--detach", "--id", "saver", "--gang", "1", "--checkpoints", "out"]
    flags += ["--checkpoint-quiet", "1s"]
    user.run("task", "run", *flags, "python", "job/save.py", steps)


def wait_until_saved(user, number):
    def is_saved():
        versions = user.run("artifact", "ls", "saver/checkpoints", check=False).stdout
        return f"saver/checkpoints@{number + 1}" in versions

    wait_until(is_saved)


def test_replicas_of_both_releases_work_together_and_a_job_goes_on(lab):
    previous = Path(os.environ["PREVIOUS_RELEASE"])
    old = {"programs": previous, "sources": previous / "ml-code/src"}
    machines = [lab.machine(name, **old) for name in "abcd"]
    first, *others, worker = machines
    first.start("up")
    for machine in others:
        machine.join(first.invite_replica())
    worker.join(first.json("node", "invite")["line"])
    first.run("status")
    steps = lab.folder / "steps"
    start_saver(first, steps)

    def versions():
        return {it["cluster_version"] for it in others[1].json("cluster", "status")}

    def upgrade(machine):
        machine.programs = BIN
        machine.environ["PYTHONPATH"] = str(SOURCES)
        machine.run("down")
        assert machine.json("up")["ready"]
        content = LARGE[machines.index(machine) :]
        for user in first, *others:
            user.push(f"data-{machine.home.name}", content)
            assert user.read(f"data-{machine.home.name}") == content
        for node in machines:
            first.shell("true", "--require", f"node={node.home.name}")

    old_versions = versions()
    (steps / "step-0").touch()
    wait_until_saved(first, 0)
    upgrade(others[0])
    upgrade(first)
    assert versions() == old_versions
    # An upgraded worker stores this save only when all replicas know trees.
    (steps / "step-1").touch()
    upgrade(others[1])
    wait_until(lambda: versions() == {7})
    upgrade(worker)
    wait_until_saved(first, 1)
    (steps / "step-2").touch()
    wait_until_saved(first, 2)
    (steps / "end").touch()
    first.run("job", "wait", "saver")
    first.run("artifact", "get", "saver/checkpoints", "saved")
    assert (first.home / "saved/step-2").read_text() == "step-0 step-1"
    first.wait_until_green()
    assert (
        lab.colleague(first, "anna")
        .shell(f"cat {first.folder}/secrets.key", check=False)
        .returncode
    )
