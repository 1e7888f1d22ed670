"""The campaign `markers`. Each type of job handles a secret carelessly, and two read the data of a
site. Neither may be found outside the workers afterwards."""

import contextlib
import os
import re
import secrets
import subprocess
import zlib

import pytest
from test_flower import PROJECT

import raftgrid

pytest.importorskip("torch")

SECRET = secrets.token_hex(12)
SITE_DATA = secrets.token_hex(12)
PUBLIC = secrets.token_hex(12)
"""Takes each path of the secret. It must be found, which shows that the search works."""

CARELESS = """
import os
TEXT = os.environ["TOKEN"] + " " + os.environ["PUBLIC"]
print(TEXT)
"""
TASK = """
import raftgrid
raftgrid.init().result({TEXT: TEXT})
assert os.environ.get("RAFTGRID_ARRAY_INDEX") != "1", TEXT
"""
TRAINER = """
import numpy as np, raftgrid
job = raftgrid.init()
job.init_model({"w": np.zeros(2, "f4")})
for step in job.rounds():
    job.log(TEXT, text=TEXT)
    step.push(step.load(), metrics={TEXT: 1})
raise ValueError(TEXT)
"""
LOOP = """
import torch, raftgrid
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
seen = []
run = raftgrid.Run(model, optimizer)
if "RAFTGRID_SITES" not in os.environ:
    run.state["text"] = TEXT
for _ in run.batches(range(2)):
    model(torch.ones(2)).backward()
    optimizer.step()
    seen.append(os.environ["RECORD"] if "RAFTGRID_SITES" in os.environ else TEXT)
"""
FLOWER = """
from flwr.app import ConfigRecord, Message, RecordDict
from flwr.clientapp import ClientApp
client = ClientApp()

@client.query()
def remember(message, context):
    context.state["own"] = ConfigRecord({"record": os.environ["RECORD"]})
    return Message(RecordDict(), reply_to=message)

@client.train()
def fail(message, context):
    raise ValueError(TEXT)

def main(grid, context):
    for kind in ("query", "train"):
        grid.send_and_receive([Message(RecordDict(), node, kind) for node in grid.get_node_ids()])
"""
SCRIPTS = {"task": TASK, "trainer": TRAINER, "loop": LOOP, "flower_apps": FLOWER, "rank": ""}

PYTHON = 'type = "python"\npython.script = "task.py"\n'
TRAIN = 'type = "train"\n[train]\nshards = 1\ntrainers = 1\nrounds = 2\n'
COMMAND = """["sh", "-c", "echo $TOKEN $PUBLIC >&2; exit 1"]"""
JOBS = {
    "command": (f'type = "command"\ncommand.argv = {COMMAND}', "failed"),
    "python": (PYTHON, "completed"),
    "array": (PYTHON + "array.count = 2", "failed"),
    "sweep": (PYTHON + "sweep.lr = [1]", "completed"),
    "gang": (PYTHON + "gang.min = 2", "completed"),
    "dag": ('type = "dag"\n[dag.step]\n' + PYTHON, "completed"),
    "matmul": ('type = "matmul"\nmatmul.n = 2', "completed"),
    "torchrun": ('type = "torchrun"\ntorchrun.script = "rank.py"\ngang.min = 1', "completed"),
    "train": (TRAIN + 'script = "trainer.py"', "failed"),
    "loop": (TRAIN + 'script = "loop.py"', "failed"),
    "sites": (TRAIN + 'script = "loop.py"\nsites = ["north"]', "completed"),
}
"""The file of each job, and how it ends."""
TASK_FLAGS = ["--set", 'task.secrets=["TOKEN"]', "--set", "task.max_retries=0"]


def run_jobs(grid, code):
    for name, text in SCRIPTS.items():
        (code / f"{name}.py").write_text(CARELESS + text)
    for name, (text, phase) in JOBS.items():
        (code / "job.toml").write_text(f'name = "{name}"\n{text}')
        grid.run("job", "submit", code / "job.toml", *TASK_FLAGS)
        grid.run("job", "wait", name, check=False)
        job = grid.json("job", "describe", name)
        assert job["phase"] == phase, job
    (code / "pyproject.toml").write_text(PROJECT.format(server="main", client="flower_apps:client"))
    grid.run(
        "flower", "run", code, "--name", "flower", "--nodes", 1, "--sites", "north", *TASK_FLAGS
    )


def run_calls(grid):
    """Returns the exceptions of an executor."""

    def text():
        return os.environ["TOKEN"] + " " + os.environ["PUBLIC"]

    client = raftgrid.Client(endpoints=grid.endpoints())
    with raftgrid.Executor("calls", client=client, secrets=["TOKEN"]) as executor:
        futures = [executor.submit(text), executor.submit(lambda: int(text()))]
        return [repr(future.exception()).encode() for future in futures]


def replies(grid):
    commands = [["kv", "ls"], ["artifact", "ls", "--all"], ["secret", "ls"], ["cluster", "doctor"]]
    commands += [["node", "describe", "north"]]
    for job in grid.json("job", "ls"):
        verbs = ["describe", "logs", "results", "audit", "plot"]
        commands += [["job", verb, job["job"]] for verb in verbs]
    for task in grid.json("task", "ls"):
        commands += [["task", verb, task["task"]] for verb in ["describe", "logs"]]
    for words in commands:
        done = grid.run("-o", "json", *words, check=False)
        assert "USAGE" not in done.stderr, words
        yield (done.stdout + done.stderr).encode()


def decoded_files(folder):
    """Yields each file, and each zlib stream inside it. RocksDB compresses only old levels, which a
    cluster of this size doesn't have."""
    for path in filter(os.path.isfile, folder.rglob("*")):
        data = path.read_bytes()
        yield data
        for header in re.finditer(b"\x78\x9c", data):
            with contextlib.suppress(zlib.error):
                yield zlib.decompressobj().decompress(data[header.start() :])


def markers_in(pieces):
    markers = {"secret": SECRET, "site data": SITE_DATA, "public": PUBLIC}
    return {name for piece in pieces for name, it in markers.items() if it.encode() in piece}


@pytest.mark.campaign
def test_no_secret_and_no_data_of_a_site_leave_their_worker(
    cluster, worker, programs, tmp_path, capfd
):
    grid = cluster(workers=0)
    flags = ["--label", "site=north", "--slots", "3", "--pass-env", "RECORD,PUBLIC"]
    worker(grid, "north", *flags, RECORD=SITE_DATA, PUBLIC=PUBLIC)
    subprocess.run(grid.command("secret", "put", "TOKEN"), input=SECRET.encode(), check=True)
    (tmp_path / "code").mkdir()
    run_jobs(grid, tmp_path / "code")
    assert markers_in(run_calls(grid)) == {"public"}
    assert markers_in(replies(grid)) == {"public"}
    grid.run("cluster", "backup", tmp_path / "backup")
    assert markers_in(decoded_files(tmp_path / "backup")) == {"public"}
    grid.run("dev", "down")
    # These are the replicas' logs and data. The Raft log also has the keys that are deleted by now.
    assert markers_in(decoded_files(grid.folder)) == {"public"}
    log_of_worker = capfd.readouterr().err
    assert log_of_worker and markers_in([log_of_worker.encode()]) <= {"public"}
