"""The machines of a release's fixture: three replicas with their workers, and one more worker."""

import fcntl
import json
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from lab import Machine

ORIGIN = Path("/tmp/raftgrid-fixture")
"""Where a fixture is made. Its settings name this folder."""
NAMES = ["one", "two", "three", "four"]
SECRET = "correct horse"
LARGE = bytes(range(251)) * 40_000
"""An artifact of this size is erasure-coded."""
INTERFACES = ["rounds", "loop", "hugging_face", "lit"]
KEEP_ALL = '\n[retention]\nage = "3650d"\n'
"""With the default, jobs without results would be deleted when the fixture is 90 days old."""
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("releases/*/machines.tar.xz"))


def machines_in(folder, **options):
    # A data directory contains the addresses of its members, so they can't be chosen freely.
    return [
        Machine(folder / name, f"127.0.1.{41 + at}", f"21001,21002,{21003 + at}", **options)
        for at, name in enumerate(NAMES)
    ]


@contextmanager
def alone_at_the_addresses(machines):
    """Tests that run in parallel would have the same addresses."""
    with open(__file__, "rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield machines
        finally:
            for machine in machines:
                machine.kill()


def unpack(release, folder):
    """Unpacks the machines, and corrects the paths in their settings, as after a move."""
    with tarfile.open(release / "machines.tar.xz") as archive:
        archive.extractall(folder)
    for path in folder.glob("*/.local/share/raftgrid/*.toml"):
        text = path.read_text().replace(f"{ORIGIN}/venv/bin/python", sys.executable)
        text = text.replace(str(ORIGIN), str(folder))
        path.write_text(text + KEEP_ALL if path.name == "controld.toml" else text)
    return machines_in(folder)


def start_all(machines):
    """`up` waits for a majority, so they start at the same time."""
    with ThreadPoolExecutor(len(machines)) as pool:
        assert all(it["ready"] for it in pool.map(lambda machine: machine.json("up"), machines))


def recorded(release):
    return json.loads((release / "answers.json").read_text())


def assert_keeps(old, new, where, gone=()):
    """Checks that the JSON `new` has all of `old`, except the fields that are `gone`. It may have
    more fields, and other texts for people."""
    if isinstance(old, dict):
        for name in old:
            if not name.endswith("reason") and name not in gone:
                assert name in new, f"{where}: {name} is missing"
                assert_keeps(old[name], new[name], f"{where}: {name}", gone)
    elif isinstance(old, list):
        assert len(old) == len(new), where
        for old_item, new_item in zip(old, new):
            assert_keeps(old_item, new_item, where, gone)
    else:
        assert old == new, where


def assert_has_log(printed, words):
    """The leader deletes a log when its fixture is a week old."""
    assert words in printed.stdout or "no longer kept" in printed.stderr, printed


def continue_training(release, admin, interface):
    """Resumes the paused training, and compares its model with that of the finished one."""
    name = f"{interface}-paused"
    admin.run("job", "resume", name)
    admin.wait_for_phase(name, "completed")
    finished = recorded(release)["answers"][f"job audit {interface}-finished"]
    audit = admin.json("job", "audit", name)
    assert (audit["model_sha256"], audit["lost"]) == (finished["model_sha256"], 0)
