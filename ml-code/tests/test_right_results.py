"""A job that completes is right, and one that can't be ends with its reason."""

import os
import signal
import struct
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
import safetensors.numpy
from dev_cluster import wait_until

pytestmark = pytest.mark.processes

START = """
import os, sys, time, numpy as np, raftgrid
job = raftgrid.init()
params = {"layer": {"w": np.zeros(1, np.float32)}}
job.init_model(params, optimizer=raftgrid.SGD(lr=float(os.environ.get("RATE") or sys.argv[-1])))
"""
ADDS_THE_RATE = """
for step in job.rounds():
    step.load(params)
    step.push({"layer.w": -np.ones(1, np.float32)})
"""


@pytest.fixture(scope="module")
def grid(shared_cluster):
    return shared_cluster


def write(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(textwrap.dedent(text))
    return path


def script(folder, loop):
    return write(folder / "code/train.py", START + textwrap.dedent(loop))


def ended(grid, name):
    grid.run("job", "wait", name, check=False)
    return grid.json("job", "describe", name, check=False)


def weight(grid, name, folder):
    grid.run("artifact", "get", f"{name}/model@latest", folder / "model")
    return safetensors.numpy.load_file(folder / "model")["layer.w"][0]


def test_a_load_reaches_nested_arrays(grid, tmp_path):
    loop = """
    for step in job.rounds():
        step.load(params)
        step.push({"layer.w": params["layer"]["w"] - 3})
    """
    grid.run("train", script(tmp_path, loop), "--name", "tree", "--rounds", 3, "--watch", "--", 1)
    assert weight(grid, "tree", tmp_path) == 3


@pytest.mark.parametrize(
    "name, line, words",
    [
        ("unloaded", "pass", "hasn't loaded that round's model"),
        ("dropped", "step.load(frozen)", "line 11: step.load can't overwrite these arrays"),
        ("best", "if step.round > best: best = step.round; np.save('a', 1)", "reset `best`"),
    ],
)
def test_a_script_with_a_wrong_result_is_refused_once(grid, tmp_path, name, line, words):
    loop = f"""
    frozen = {{"layer": {{"w": np.broadcast_to(np.float32(0), 1)}}}}
    best = 0

    for step in job.rounds():
        {line}
        step.push({{"layer.w": params["layer"]["w"] - 3}})
    """
    flags = ["--name", name, "--rounds", 3, "--shards", 1]
    grid.run("train", script(tmp_path, loop), *flags, "--", 1)
    job = ended(grid, name)
    assert job["phase"] in ("failed", "paused") and words in job["reason"]
    assert [task["attempt"] for task in job["tasks"]] == [1]


def test_a_new_rate_is_refused_unless_the_job_goes_back_and_its_command_stays(grid, tmp_path):
    flags = ["--name", "rate", "--rounds", 2, "--watch"]
    grid.run("train", script(tmp_path, ADDS_THE_RATE), *flags, "--", "--lr", 1)
    said = grid.run("job", "resume", "rate", "--rounds", 4, "--add", "--", "--lr", 0.5).stderr
    assert "was: train.py --lr 1\n" in said and "is:  train.py --lr 1 --lr 0.5\n" in said
    job = ended(grid, "rate")
    assert job["phase"] == "paused" and "--from-round" in job["reason"]
    assert '"args":["--lr","1"]' in job["lineage"][0]
    grid.run("job", "resume", "rate", "--from-round", 2)
    assert ended(grid, "rate")["phase"] == "completed"
    assert weight(grid, "rate", tmp_path) == 3


PIPELINE = """
name = "pipe"
type = "dag"
[dag.prepare]
type = "python"
python.script = "prepare.py"
task.outputs = ["rate.txt"]
[dag.fit]
type = "train"
train.script = "train.py"
train.shards = 1
train.rounds = 2
train.inputs = { rate = "prepare/outputs/rate.txt" }
depends_on = ["prepare"]
[dag.report]
type = "python"
python.script = "report.py"
depends_on = ["fit"]
"""


def test_a_pipeline_runs_its_outdated_steps_again_and_no_others(grid, tmp_path):
    code = tmp_path / "code"
    rate = "import os; os.environ['RATE'] = open(os.environ['RAFTGRID_INPUTS'] + '/rate').read()"
    write(code / "train.py", rate + START + ADDS_THE_RATE)
    write(code / "prepare.py", "open('rate.txt', 'w').write('1')")
    write(code / "report.py", "raise SystemExit(65)")
    grid.run("job", "submit", write(code / "job.toml", PIPELINE))
    assert ended(grid, "pipe")["phase"] == "failed"

    def resume(*flags):
        said = grid.run("job", "resume", "pipe", *flags).stderr
        assert ended(grid, "pipe")["phase"] == "completed"
        return said.partition("run again: ")[2].strip(), weight(grid, "pipe/fit", tmp_path)

    write(code / "report.py", "")
    assert resume("--folder", code) == ("report", 2)
    write(code / "prepare.py", "open('rate.txt', 'w').write('3')")
    assert resume("--folder", code) == ("prepare, fit, report", 6)
    grid.run("artifact", "get", "pipe/fit/earlier/model", tmp_path / "earlier")
    grid.run("job", "resume", "pipe/fit", "--rounds", 3, "--watch")
    assert resume() == ("fit, report", 9)
    write(code / "job.toml", PIPELINE.replace("rounds = 2", "rounds = 5"))
    refused = grid.run("job", "resume", "pipe", "--folder", code, check=False)
    assert "job.toml has changed" in refused.stderr


def test_a_stop_without_a_machine_completes_and_names_the_missing_output(cluster, worker, tmp_path):
    grid = cluster(workers=0)
    process = worker(grid, "only")
    flags = ["--name", "job", "--rounds", 100_000, "--outputs", "report.txt"]
    grid.run("train", script(tmp_path, ADDS_THE_RATE), *flags, "--", 1)
    wait_until(lambda: grid.json("job", "describe", "job")["rounds_committed"])
    process.terminate()
    process.wait()
    grid.run("job", "stop", "job")
    job = ended(grid, "job")
    assert job["phase"] == "completed" and "lacks the outputs report.txt" in job["reason"]


def zero_a_held_state(pid, value):
    """Damages the temporary file with which a worker holds a state."""
    for link in Path(f"/proc/{pid}/fd").iterdir():
        if link.is_file() and "(deleted)" in os.readlink(link) and link.stat().st_size > 2e6:
            with open(link, "r+b") as file:
                if (at := file.read().find(struct.pack("f", value) * 1024)) >= 0:
                    return os.pwrite(file.fileno(), bytes(4096), at)
    return 0


def test_a_damaged_state_on_a_worker_is_replayed(cluster, worker, tmp_path):
    loop = f"""
    for step in job.rounds():
        while step.round == 5 and job.attempt == 1:
            open({str(tmp_path / "pid")!r}, "w").write(str(os.getpid()))
            time.sleep(0.1)
        step.load(params)
        sums = np.full(600_000, 1.0, np.float32) if step.state is None else step.state
        step.push({{"layer.w": -sums.mean(keepdims=True)}}, state=sums + 1)
    """
    grid = cluster(workers=0)
    process = worker(grid, "only")
    flags = ["--name", "job", "--shards", 1, "--rounds", 8]
    grid.run("train", script(tmp_path, loop), *flags, "--", 1)
    pids = []
    wait_until((tmp_path / "pid").exists)
    wait_until(lambda: pids.extend((tmp_path / "pid").read_text().split()) or pids)
    assert zero_a_held_state(process.pid, 6)
    os.kill(int(pids[0]), signal.SIGKILL)
    assert ended(grid, "job")["phase"] == "completed"
    assert weight(grid, "job", tmp_path) == sum(range(1, 9))


@pytest.mark.campaign
def test_a_job_fails_if_its_last_model_cannot_be_made(cluster, tmp_path):
    loop = f"""
    for step in job.rounds():
        step.load(params)
        while step.round == 2 and not os.path.exists({str(tmp_path / "go")!r}):
            time.sleep(0.1)
        step.push({{"layer.w": np.random.rand(100_000).astype(np.float32)}})
    """
    text = (START + textwrap.dedent(loop)).replace("zeros(1,", "zeros(100_000,")
    grid = cluster(workers=2, slots=1)
    flags = ["--name", "job", "--shards", 2, "--rounds", 3]
    grid.run("train", write(tmp_path / "code/train.py", text), *flags, "--", 1)
    wait_until(lambda: grid.json("job", "describe", "job")["rounds_committed"] == 2)
    updates = [it for it in grid.json("artifact", "ls", "--all") if it["kind"] == "update"]
    for path in grid.folder.glob(f"*/blobs/{updates[0]['artifact']}/*"):
        path.write_bytes(bytes(path.stat().st_size))
    for replica in grid.json("dev", "status")["nodes"]:
        if replica["name"].startswith("controld"):  # its cache has the model
            grid.run("dev", "kill", replica["name"])
            grid.run("dev", "restart", replica["name"])
    (tmp_path / "go").touch()
    job = ended(grid, "job")
    assert job["phase"] == "failed" and "its last model can't be stored" in job["reason"]


@pytest.mark.campaign
def test_the_runners_of_a_killed_script_end(cluster, tmp_path):
    grid = cluster(workers=1)
    caller = """
    import time, raftgrid
    raftgrid.Executor().submit(time.sleep, 3600).result()
    """
    variables = grid.environ | {"RAFTGRID_ENDPOINTS": grid.endpoints()}
    words = [sys.executable, write(tmp_path / "caller.py", caller)]
    process = subprocess.Popen(words, env=variables)

    def runners():
        return [task for task in grid.json("task", "ls") if task["status"] == "running"]

    wait_until(runners)
    process.kill()
    process.wait()
    wait_until(lambda: not runners())
