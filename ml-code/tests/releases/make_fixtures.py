"""Writes the fixtures of a release: all kinds of things that it stores. Later versions must read
them.

Run it once for each release, with the programs and the Python package of that release. Never
change a fixture afterwards::

    cd ml-code
    RAFTGRID_BIN=../target/release PYTHONPATH=tests ../.venv-integrations/bin/python \\
        tests/releases/make_fixtures.py NAME src
"""

import hashlib
import json
import lzma
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

from dev_cluster import wait_until
from stored_lab import (
    INTERFACES,
    LARGE,
    ORIGIN,
    SECRET,
    alone_at_the_addresses,
    machines_in,
    start_all,
)

PROGRAMS = ORIGIN / "programs"
PYTHON = ORIGIN / "venv/bin/python"
TRAININGS = [f"{name}-{end}" for name in INTERFACES for end in ("finished", "paused")]
QUESTIONS = [
    "kv get before-snapshot",
    "kv get after-snapshot",
    "secret ls",
    "token ls",
    "queue describe research",
    "schedule describe yearly",
    "artifact describe large",
    "artifact ls notes",
    "task describe writer",
    *(f"job describe {name}" for name in ["pipeline", "saved", "saving", *TRAININGS]),
    *(f"job audit {name}" for name in TRAININGS),
]
FILES = [
    "notes@1",
    "notes@2",
    "large",
    "writer/outputs/result.txt",
    "writer/outputs/folder.tar",
    "pipeline/join/outputs/whole.txt",
    *(f"{name}/model@latest" for name in TRAININGS),
]
NOT_DATA = {"ballast", "LOG", "cache", ".cache", "__pycache__"}


def found(machines):
    first, *replicas, worker = machines
    first.start("up", "--preset", "lan", python=PYTHON)
    for machine in replicas:
        machine.join(first.json("member", "invite")["line"], python=PYTHON)
    worker.join(first.json("node", "invite")["line"], python=PYTHON)
    (ORIGIN / "mirror").mkdir()
    for machine in machines:
        machine.run("down")
    for machine in [first, *replicas]:
        settings = machine.folder / "controld.toml"
        settings.write_text(f'mirror.url = "file://{ORIGIN}/mirror"\n{settings.read_text()}')
    start_all(machines)


def store_data(admin):
    admin.run("kv", "put", "before-snapshot", "1")
    admin.run("secret", "put", "PASSWORD", stdin=SECRET)
    admin.run("user", "add", "bob", "--role", "submitter", "--out", "bob.json")
    admin.run("queue", "put", "research", "--weight", 3, "--max-running", 5)
    admin.run("job", "submit", PROGRAMS / "yearly.toml")
    admin.run("schedule", "pause", "yearly")
    for name, content in [("notes", b"first"), ("notes", b"second"), ("large", LARGE)]:
        (ORIGIN / "file").write_bytes(content)
        admin.run("artifact", "push", ORIGIN / "file", name)
    (ORIGIN / "file").write_bytes(LARGE[:200_000])
    admin.run("kv", "put", "large", f"@{ORIGIN}/file")


def run_tasks(admin):
    script = "echo in the log; echo 42 > result.txt; mkdir -p folder/a; echo deep > folder/a/b"
    outputs = ["--outputs", "result.txt", "--outputs", "folder"]
    admin.run("--access=bob.json", "task", "run", "--id=writer", *outputs, "--", "sh", "-c", script)
    admin.run("job", "submit", PROGRAMS / "pipeline.toml", "--wait")
    for name, words, phase in [("saved", [], "completed"), ("saving", ["--stumble"], "paused")]:
        arguments = f"--set=python.args={json.dumps(words)}"
        admin.run("job", "submit", PROGRAMS / "saver.toml", "--name", name, arguments)
        admin.wait_for_phase(name, phase)


def train(admin, name):
    interface, end = name.split("-")
    flags = ["--name", name, "--shards=2", "--seed=7", "--platform=any", "--verify=0"]
    flags += ["--max-retries=0", *(["--rounds=6"] if interface == "rounds" else [])]
    words = ["--", "--stumble"] if end == "paused" else []
    admin.run("train", PROGRAMS / f"{interface}.py", *flags, *words)
    admin.wait_for_phase(name, "paused" if words else "completed")


def fill(admin):
    """Stores some of everything. A part is in the snapshot, and the rest only in the log."""
    store_data(admin)
    run_tasks(admin)
    for name in TRAININGS[::2]:
        train(admin, name)
    admin.run("cluster", "snapshot")
    for name in TRAININGS[1::2]:
        train(admin, name)
    admin.run("kv", "put", "after-snapshot", "2")
    calls = [PYTHON, PROGRAMS / "calls.py"]
    return subprocess.check_output(calls, env=admin.environ, text=True).strip()


def digest_of(admin, artifact):
    (ORIGIN / "file").unlink()
    admin.run("artifact", "get", artifact, ORIGIN / "file")
    return hashlib.sha256((ORIGIN / "file").read_bytes()).hexdigest()


def anonymous(member):
    if Path(member.name).name in NOT_DATA or member.name.endswith("raftgrid/log"):
        return None
    member.uid = 0
    member.gid = 0
    member.uname = ""
    member.gname = ""
    return member


def main(name, sources):
    out = Path(__file__).parent / name
    out.mkdir(exist_ok=True)
    ORIGIN.mkdir()
    (ORIGIN / "venv").symlink_to(sys.prefix)
    shutil.copytree(sources, ORIGIN / "src")
    shutil.copytree(Path(__file__).parent / "programs", PROGRAMS)
    with alone_at_the_addresses(machines_in(ORIGIN, sources=ORIGIN / "src")) as machines:
        admin = machines[0]
        found(machines)
        call = fill(admin)
        files = {artifact: digest_of(admin, artifact) for artifact in FILES}
        wait_until(lambda: any((ORIGIN / "mirror").glob(f"*/blobs/{files['large']}")))
        answers = {question: admin.json(*question.split()) for question in QUESTIONS}
        for machine in machines:
            machine.kill()
        with tarfile.open(out / "machines.tar.xz", "x:xz") as archive:
            for folder in [*(machine.home for machine in machines), ORIGIN / "mirror"]:
                archive.add(folder, folder.name, filter=anonymous)
        # A backup makes a snapshot. So it comes last, and the data above keep entries that are only
        # in the log.
        start_all(machines)
        admin.run("cluster", "backup", ORIGIN / "backup.tar")
    (out / "backup.tar.xz").write_bytes(lzma.compress((ORIGIN / "backup.tar").read_bytes()))
    facts = {"answers": answers, "files": files, "call": call}
    (out / "answers.json").write_text(json.dumps(facts, indent=1) + "\n")
    shutil.rmtree(ORIGIN)


if __name__ == "__main__":
    main(*sys.argv[1:])
