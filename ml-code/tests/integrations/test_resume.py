"""Trainings that stop and continue, and loops with epochs, with real processes."""

import os
import subprocess
import sys
import time

import pytest
from dev_cluster import SOURCES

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
EPOCHS = """
import os, signal, sys
from pathlib import Path
import torch
from torch.utils.data import DataLoader, TensorDataset
import raftgrid

def die_once(name):
    if len(sys.argv) > 1 and not Path(sys.argv[1], name).exists():
        Path(sys.argv[1], name).touch()
        os.kill(os.getpid(), signal.SIGKILL)

torch.manual_seed(0)
x = torch.randn(60, 8)
model = torch.nn.Sequential(torch.nn.Linear(8, 400), torch.nn.Linear(400, 400), torch.nn.Linear(400, 1))
loader = DataLoader(TensorDataset(x, x.sum(1, keepdim=True)), 4, shuffle=True)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.001)
scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
losses = []
with raftgrid.DiLoCo(model, optimizer, every=3) as run:
    for epoch in range(4):
        model.train()
        for number, (inputs, targets) in enumerate(loader):
            if (epoch, number, run.step.shard) == (2, 4, 0):
                die_once("in an epoch")
            optimizer.zero_grad()
            (model(inputs) - targets).square().mean().backward()
            optimizer.step()
        if epoch == 2:
            die_once("after an epoch")
        losses.append((model(x) - x.sum(1, keepdim=True)).square().mean().item())
        scheduler.step()
        if epoch == 0:
            torch.save(model.state_dict(), "best.pt")
model.load_state_dict(torch.load("best.pt"))
assert losses[0] == (model(x) - x.sum(1, keepdim=True)).square().mean().item()
Path("losses.txt").write_text(f"{losses} {run.job.model_sha256}")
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


def test_a_training_that_fails_stops_and_ends_continues_to_the_bits_of_a_whole_one(cluster, tmp_path):
    grid = cluster(workers=2, slots=2)
    (tmp_path / "targets.txt").write_text("1 2 3 5 8 13 21")
    grid.run("artifact", "push", tmp_path / "targets.txt", "targets")
    flags = (
        "--shards 2 --trainers 2 --retries 0 --input targets.txt=targets --set train.config.lr=0.1 --outputs last.txt"
    )

    def code(fail=None, stop=None):
        return write(tmp_path / "code", f"FAIL, STOP = {fail}, {stop}" + ADAM)

    def described():
        job = grid.json("job", "describe", "parts")
        return job["phase"], job["rounds_committed"]

    grid.run("train", code(), "--name", "whole", "--rounds", 50, *flags.split(), "--watch")
    failed = grid.run("train", code(fail=10), "--name", "parts", "--rounds", 30, *flags.split(), "--watch", check=False)
    assert described() == ("paused", 10) and "gridctl job resume parts" in failed.stderr
    grid.run("job", "resume", "parts", "--folder", code(stop=20).parent, "--watch")
    assert described() == ("completed", 20)
    grid.run("dev", "kill", "leader")
    grid.run("job", "resume", "parts", "--folder", code().parent, "--watch")
    assert described() == ("completed", 30)
    assert "--rounds 60" in grid.run("job", "resume", "parts", check=False).stderr
    grid.run("job", "resume", "parts", "--rounds", 50, "--watch")

    whole, parts = (grid.json("job", "audit", name) for name in ("whole", "parts"))
    assert (parts["model_sha256"], parts["rows"], parts["accepted"]) == (whole["model_sha256"], whole["rows"], 100)
    assert parts["ledger_verified"] and len(parts["lineage"]) == 3
    assert output(grid, "parts/outputs/last.txt", tmp_path) == output(grid, "whole/outputs/last.txt", tmp_path)

    grid.run("job", "resume", "parts", "--rounds", 1_000_000)
    while described()[1] < 60:
        time.sleep(0.05)
    assert grid.json("job", "stop", "parts")["phase"] == "completed"
    assert output(grid, "parts/outputs/last.txt", tmp_path) != output(grid, "whole/outputs/last.txt", tmp_path)


def test_a_loop_with_epochs_keeps_its_variables_and_its_files_when_its_only_trainer_dies(cluster, tmp_path):
    pytest.importorskip("torch")
    script = write(tmp_path / "code", EPOCHS)
    environ = {**os.environ, "RAFTGRID_NUM_SHARDS": "2", "PYTHONPATH": str(SOURCES)}
    subprocess.run([sys.executable, "-B", script], env=environ, cwd=tmp_path, check=True, capture_output=True)

    grid = cluster(workers=1, slots=1)
    flags = "--name epochs --shards 2 --trainers 1 --rounds 99 --outputs best.pt --outputs losses.txt --watch"
    grid.run("train", script, *flags.split(), "--", tmp_path)
    assert (tmp_path / "in an epoch").exists() and (tmp_path / "after an epoch").exists()
    assert output(grid, "epochs/outputs/losses.txt", tmp_path) == (tmp_path / "losses.txt").read_text()
    audit = grid.json("job", "audit", "epochs")
    assert (audit["rounds"], audit["mismatches"], audit["rows"]["epochs"]) == (
        12,
        0,
        [{"first": 0, "last": 3, "used": 60}],
    )
