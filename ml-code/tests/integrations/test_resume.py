"""Trainings that stop and continue, with real processes."""

import time

import pytest

ADAM = """
import os, sys
import numpy as np
import raftgrid

job = raftgrid.init()
params = {"w": np.zeros(10_000, np.float32)}
job.init_model(params, raftgrid.Adam(lr=job.config.get("lr", 0.01)))
targets = np.loadtxt(os.environ["RAFTGRID_INPUTS"] + "/targets.txt")
for step in job.rounds():
    step.load(params)
    if step.round == STOP:
        job.stop()
        break
    assert step.round != FAIL or step.shard == 0, "a fault of the script"
    seen = (step.state or 0) + targets[step.rows(len(targets), 2)].sum()
    step.push({"w": params["w"] - np.float32(seen)}, state=float(seen))
with open("last.txt", "w") as file:
    print(job.load_final()["w"][0], file=file)
"""


def write(folder, text):
    folder.mkdir(exist_ok=True)
    (folder / "train.py").write_text(text)
    return folder / "train.py"


def output(grid, name, tmp_path):
    while any(
        task["status"] not in ("completed", "failed")
        for task in grid.json("job", "describe", name.split("/")[0])["tasks"]
    ):
        time.sleep(0.05)
    grid.run("artifact", "get", name, target := tmp_path / name.replace("/", "-"))
    return target.read_text()


@pytest.mark.campaign
def test_a_training_that_fails_stops_and_ends_continues_to_the_bits_of_a_whole_one(
    cluster, tmp_path
):
    grid = cluster(workers=2, slots=2)
    (tmp_path / "targets.txt").write_text("1 2 3 5 8 13 21")
    grid.run("artifact", "push", tmp_path / "targets.txt", "targets")
    flags = (
        "--shards 2 --trainers 2 --max-retries 0 --input targets.txt=targets "
        "--set train.config.lr=0.1 --outputs last.txt"
    )

    def code(fail=None, stop=None):
        return write(tmp_path / "code", f"FAIL, STOP = {fail}, {stop}" + ADAM)

    def described():
        job = grid.json("job", "describe", "parts")
        return job["phase"], job["rounds_committed"]

    grid.run("train", code(), "--name", "whole", "--rounds", 50, *flags.split(), "--watch")
    failed = grid.run(
        "train",
        code(fail=10),
        "--name",
        "parts",
        "--rounds",
        30,
        *flags.split(),
        "--watch",
        check=False,
    )
    assert described() == ("paused", 10) and "gridctl job resume parts" in failed.stderr
    assert "round 10/30" in grid.run("job", "watch", "parts", check=False).stdout
    grid.run("job", "resume", "parts", "--folder", code(stop=20).parent, "--watch")
    assert described() == ("completed", 20)
    (tmp_path / "targets.txt").write_text("0 0 0 0 0 0 0")
    grid.run(
        "artifact", "push", tmp_path / "targets.txt", "targets"
    )  # the job keeps the first version
    grid.run("dev", "kill", "leader")
    grid.run("job", "resume", "parts", "--folder", code().parent, "--watch")
    assert described() == ("completed", 30)
    assert "--rounds 60" in grid.run("job", "resume", "parts", check=False).stderr
    grid.run("job", "resume", "parts", "--rounds", 50, "--watch")

    whole, parts = (grid.json("job", "audit", name) for name in ("whole", "parts"))
    assert (parts["model_sha256"], parts["rows"], parts["accepted"]) == (
        whole["model_sha256"],
        whole["rows"],
        100,
    )
    assert parts["ledger_verified"] and len(parts["lineage"]) == 3
    assert output(grid, "parts/outputs/last.txt", tmp_path) == output(
        grid, "whole/outputs/last.txt", tmp_path
    )

    back = ("job", "resume", "parts", "--from-round", 49, "--watch", "--input")
    assert "NAME@VERSION" in grid.run(*back, "targets.txt=targets", check=False).stderr
    grid.run(*back, "targets.txt=targets@2")
    assert grid.json("job", "audit", "parts")["model_sha256"] != whole["model_sha256"]

    grid.run("job", "resume", "parts", "--rounds", 1_000_000)
    while described()[1] < 60:
        time.sleep(0.05)
    assert grid.json("job", "stop", "parts")["phase"] in ("storing", "completed")
    assert output(grid, "parts/outputs/last.txt", tmp_path) != output(
        grid, "whole/outputs/last.txt", tmp_path
    )


def ended(grid, name):
    """Waits for the job and its tasks."""
    grid.run("job", "wait", name, check=False)
    while any(
        task["status"] not in ("completed", "failed")
        for task in grid.json("job", "describe", name)["tasks"]
    ):
        time.sleep(0.05)
    return grid.json("job", "describe", name)


SMALL = """
import os
import numpy as np, raftgrid
job = raftgrid.init()
params = {"w": np.zeros(3, np.float32)}
job.init_model(params, raftgrid.SGD(lr=job.config["lr"]))
for step in job.rounds():
    step.load(params)
    assert step.round != FAIL, "a fault of the script"
    step.push({"w": np.ones(3, np.float32)})
job.result({"w": job.load_final()["w"][0]})
"""
TRAIN = 'script = "train.py"\nshards = 2\ntrainers = 2\n'
PIPELINE = f"""
name = "pipe"
type = "dag"
[task]
max_retries = 0
[dag.first]
type = "train"
[dag.first.train]
{TRAIN}rounds = 4
config = {{ lr = 1.0 }}
[dag.second]
type = "train"
depends_on = ["first"]
[dag.second.train]
{TRAIN}rounds = 8
from = "pipe/first"
config = {{ lr = 0.25 }}
[dag.check]
type = "python"
depends_on = ["second"]
[dag.check.python]
inputs.model = "pipe/second/model"
code = '''
import os, raftgrid, safetensors.numpy
raftgrid.init().result(safetensors.numpy.load_file(os.environ["RAFTGRID_INPUTS"] + "/model"))
'''
"""
SWEEP = f"""
name = "sweep"
type = "train"
[train]
{TRAIN}rounds = 6
from = "pipe/first@2"
[sweep]
lr = [0.5, 2.0]
"""


@pytest.mark.campaign
def test_trainings_are_steps_of_a_pipeline_and_elements_of_a_sweep(cluster, tmp_path):
    grid = cluster(workers=2, slots=2)
    code = write(tmp_path / "code", "FAIL = 6" + SMALL).parent
    (code / "pipe.toml").write_text(PIPELINE)
    (code / "sweep.toml").write_text(SWEEP)
    grid.run("job", "submit", code / "pipe.toml")
    failed = ended(grid, "pipe")
    assert (
        failed["phase"] == "failed"
        and "pipe/second" in failed["reason"]
        and "a fault" in failed["reason"]
    )
    assert "pipe/second/trainer-0 | " in grid.run("job", "logs", "pipe").stdout
    write(code, "FAIL = None" + SMALL)
    grid.run("job", "resume", "pipe", "--folder", code)
    assert ended(grid, "pipe")["result"] == {"w": [-5.0] * 3}
    assert grid.json("job", "audit", "pipe/second")["accepted"] == 8

    grid.run("job", "submit", code / "sweep.toml", "--wait")
    assert [grid.json("job", "describe", f"sweep/{index}")["result"]["w"] for index in (0, 1)] == [
        -4.0,
        -10.0,
    ]
    refused = grid.run("job", "resume", "sweep/0", "--from-round", 1, check=False)
    assert "doesn't keep round 1; the nearest kept one is 2" in refused.stderr
    grid.run("job", "rm", "sweep")
    assert grid.run("job", "describe", "sweep/0", check=False).returncode


NOISY = """
import sys
import numpy as np, raftgrid
values = np.random.default_rng(0).standard_normal((1000, 3000), np.float32)
job = raftgrid.init()
rng = np.random.default_rng()
job.init_model({"w": np.zeros(3000, np.float32)})
for step in job.rounds():
    step.load()
    noise = np.float32(1 + float(sys.argv[1]) * rng.random())
    step.push({"w": values[rng.permutation(1000)].sum(axis=0) * noise})
"""


@pytest.mark.campaign
def test_the_audit_tells_another_order_of_a_sum_from_another_gradient(cluster, tmp_path):
    grid = cluster(workers=2, slots=1)
    script = write(tmp_path / "code", NOISY)
    found = {}
    for name, noise in (("order", 0), ("other", 1)):
        flags = (
            f"--name {name} --shards 1 --trainers 2 --rounds 1000000 --verify 1 "
            f"--tolerance 1e-5 -- {noise}"
        )
        grid.run("train", script, *flags.split())
        while (audit := grid.json("job", "audit", name, check=False))["within_tolerance"] + audit[
            "mismatches"
        ] < 3:
            time.sleep(0.05)
        grid.run("job", "cancel", name)
        found[name] = audit["reproducible"], audit["mismatches"] > 0
    assert found == {"order": ("within tolerance", False), "other": ("no", True)}
