"""Losses, replacements and restores in a cluster from `gridctl up`."""

import shutil

import pytest
from dev_cluster import wait_until
from stored_lab import LARGE

pytestmark = pytest.mark.processes


def test_the_first_line_makes_two_replicas_and_then_workers(lab):
    first, _, third, fourth = lab.found("first", "second", "third", "fourth")
    assert first.roles() == {1: "voter", 2: "voter", 3: "voter"}
    assert (third.folder / "secrets.key").exists() and not (fourth.folder / "secrets.key").exists()
    assert not [it for it in first.json("token", "ls") if "new-replica" in it["principal"]]
    assert first.json("kv", "ls", "raftgrid/invitations/") == []


def test_the_second_of_two_machines_continues_alone_and_fences_the_first(lab):
    [first] = lab.found("first")
    first.push("before", LARGE)
    second = lab.machine("second")
    assert second.join(first.json("node", "invite")["line"])["replica"] is None
    second_only = ["--require", "node=second", "--id", "long", "--detach"]
    first.shell("sleep 900", *second_only)
    wait_until(lambda: first.json("task", "describe", "long")["status"] == "running")
    assert second.join(lab.line)["replica"] == 2
    assert first.roles() == {1: "voter", 2: "learner"}
    task = first.json("task", "describe", "long")
    assert (task["status"], task["attempt"]) == ("running", 1)
    assert "the cluster works" in second.run("cluster", "recover", "--yes", check=False).stderr

    second.kill()
    first.push("alone", b"without the second")
    first.run("cluster", "status")
    second.run("up")
    wait_until(lambda: first.json("artifact", "describe", "alone")["holders"] == [1, 2])
    first.push("after", LARGE[1:])
    second.run("kv", "put", "greeting", "hello")
    assert second.run("kv", "get", "greeting").stdout == "hello"
    first.kill()

    asked = second.run("cluster", "recover", check=False).stderr
    assert "lost: whatever the others committed" in asked and "nothing was changed" in asked
    assert second.json("cluster", "recover", "--yes")["artifacts_lost"] == []
    stored = [second.read(name) for name in ("before", "alone", "after")]
    assert stored == [LARGE, b"without the second", LARGE[1:]]
    second.shell("true")
    second.wait_until_green()

    assert "fenced" in first.run("up", check=False).stderr
    second.run("down")
    assert "fenced" in first.run("up", check=False).stderr
    second.run("up")
    assert first.join(second.invite_replica())["replica"] == 3
    assert first.run("kv", "get", "greeting").stdout == "hello"
    first.wait_until_green()


def test_replicas_are_replaced_at_the_same_or_another_address(lab):
    first, second, third = lab.found("first", "second", "third")
    first.push("large", LARGE)
    third.kill()
    shutil.rmtree(third.folder / "replica")
    assert "member invite" in third.run("up", check=False).stderr
    assert third.join(first.invite_replica())["replica"] == 4
    assert first.roles() == {1: "voter", 2: "voter", 4: "voter"}

    second.kill()
    second.address = lab.address()
    assert second.join(third.invite_replica())["replica"] == 5

    first.kill()
    spare = lab.machine("spare")
    spare.join(second.invite_replica())
    second.run("member", "rm", "1")
    assert spare.roles() == {4: "voter", 5: "voter", 6: "voter"}
    for machine in first, second, spare:
        machine.wait_until_green()
    usage = spare.run("artifact", "ls", "--usage").stdout
    assert "replica 4" in usage and "replica 1" not in usage
    third.kill()
    assert spare.read("large") == LARGE


def test_a_backup_is_restored_on_the_old_machines_and_on_a_new_one(lab):
    first, second, third = lab.found("first", "second", "third")
    anna = lab.colleague(first, "anna")
    anna.push("large", LARGE)
    first.run("secret", "put", "KEY", stdin="sesame")
    backup = lab.folder / "backup.tar"
    first.run("cluster", "backup", backup)
    anna.run("artifact", "rm", "large")

    assert "gridctl down" in second.run("up", "--restore", backup, check=False).stderr
    for machine in first, second, third:
        machine.run("down")
    assert second.run("up", "--restore", first.folder / "log", check=False).returncode == 1
    line = second.json("up", "--restore", backup)["line"]
    for machine in first, third:
        machine.join(line)
    assert set(first.roles().values()) == {"voter"}
    first.wait_until_green()
    second.kill()
    assert anna.read("large") == LARGE
    anna.shell('test "$KEY" = sesame', "--secret", "KEY")

    new = lab.machine("new")
    key = first.folder / "secrets.key"
    new.start("up", "--preset", "local", "--restore", backup, "--secrets-key", key)
    assert new.read("large") == LARGE
    new.shell('test "$KEY" = sesame', "--secret", "KEY", "--require", "node=new")
    new.wait_until_green()
