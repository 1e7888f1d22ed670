"""Writes the fixtures of a release: its data and its messages. Later versions must read them.

Run it once for each release, and never change the files of a published one::

    cd ml-code
    RAFTGRID_BIN=../target/release PYTHONPATH=src:tests ../.venv/bin/python \\
        tests/releases/make_fixtures.py 0.1.0
"""

import json
import lzma
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

from descriptors import compile_protos
from one_replica import OneReplica

TRAIN = """\
import numpy as np
import raftgrid

job = raftgrid.init()
params = {"w": np.arange(4096, dtype=np.float32)}
job.init_model(params, raftgrid.Adam(lr=0.25))
for step in job.rounds():
    step.load(params)
    # A subtraction gives the same bits on every processor.
    step.push(
        {"w": params["w"] - np.float32(step.shard)},
        weight=1 + step.shard,
        metrics={"loss": params["w"][9]},
    )
"""
SCHEDULE = """\
name = "yearly"
type = "command"
command.argv = ["true"]
schedule.cron = "0 0 1 1 *"
"""
QUESTIONS = [
    "kv get before-snapshot",
    "kv get after-snapshot",
    "artifact describe notes@1",
    "artifact ls notes",
    "queue describe research",
    "schedule describe yearly",
    "token ls",
    "job describe whole",
    "job describe half",
    "job describe elements",
    "job describe failing",
    "job audit whole",
    "job audit half",
]
NOT_DATA = ("ballast", "admin.json", "audit", "LOG")
"""Beginnings of the names of files that a replica never reads."""


def fill(cluster, work):
    """Stores some of everything. A part is in the snapshot, and the rest only in the log."""
    (work / "code").mkdir()
    (work / "code/train.py").write_text(TRAIN)
    (work / "yearly.toml").write_text(SCHEDULE)
    (work / "notes").write_bytes(bytes(range(256)) * 1024)

    def train(name, rounds):
        flags = [
            "--name",
            name,
            "--rounds",
            rounds,
            "--shards",
            2,
            "--trainers",
            1,
            "--seed",
            7,
            "--platform",
            "any",
        ]
        cluster.run("train", work / "code/train.py", *flags, "--watch")

    cluster.run("kv", "put", "before-snapshot", "1")
    cluster.run("artifact", "push", work / "notes", "notes")
    cluster.run("queue", "put", "research", "--weight", 3, "--max-running", 5)
    cluster.run("job", "submit", work / "yearly.toml")
    cluster.run("schedule", "pause", "yearly")
    cluster.run("user", "add", "reader", "--role", "reader")
    train("whole", 6)
    cluster.run("cluster", "snapshot")
    train("half", 3)
    submit = ["job", "submit", "--type", "command", "--wait", "--name"]
    cluster.run(*submit, "elements", "--array", 2, "--", "echo", "done")
    cluster.run(*submit, "failing", "--set", "task.max_retries=0", "--", "false", check=False)
    cluster.run("kv", "put", "after-snapshot", "2")


def anonymous(member):
    if Path(member.name).name.startswith(NOT_DATA):
        return None
    member.uid = 0
    member.gid = 0
    member.uname = ""
    member.gname = ""
    return member


def main(version):
    out = Path(__file__).parent / version
    out.mkdir()
    (out / "descriptors.binpb.xz").write_bytes(lzma.compress(compile_protos().SerializeToString()))
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        with OneReplica(work) as cluster:
            cluster.start()
            fill(cluster, work)
            answers = {question: cluster.json(*question.split()) for question in QUESTIONS}
        (out / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")
        with tarfile.open(out / "data.tar.xz", "w:xz") as archive:
            archive.add(cluster.data_dir, cluster.data_dir.name, filter=anonymous)
        # A backup makes a snapshot. So it comes last, and the data above keep entries that are only
        # in the log.
        with OneReplica(work) as cluster:
            cluster.start()
            cluster.run("cluster", "backup", work / "backup.tar")
        with (
            open(work / "backup.tar", "rb") as plain,
            lzma.open(out / "backup.tar.xz", "wb") as packed,
        ):
            shutil.copyfileobj(plain, packed)


if __name__ == "__main__":
    main(sys.argv[1])
