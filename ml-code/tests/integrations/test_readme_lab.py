"""Follows the README on three machines with two users, and loses each machine in turn."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest
from dev_cluster import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.campaign]

README = (Path(__file__).parents[3] / "README.md").read_text()
SCRIPT = """
import argparse, os, time
import torch, torch.distributed as dist

parser = argparse.ArgumentParser()
parser.add_argument("--output_dir")
parser.add_argument("--resume_from_checkpoint")
args = parser.parse_args()
dist.init_process_group("gloo")
resumed = args.resume_from_checkpoint
steps = torch.load(f"{resumed}/steps.pt") if resumed else []
while True:
    last = torch.tensor([int(open(LAST_STEP).read())])
    dist.broadcast(last, 0)
    if last < 0:
        break
    if len(steps) < last:
        steps.append(len(steps))
        if dist.get_rank() == 0:
            os.makedirs(f"{args.output_dir}/checkpoint-{len(steps)}", exist_ok=True)
            torch.save(steps, f"{args.output_dir}/checkpoint-{len(steps)}/steps.pt")
    time.sleep(0.2)
if dist.get_rank() == 0:
    open(f"{args.output_dir}/model.txt", "w").write(str(steps))
"""


def commands():
    blocks = re.findall(r"^```console\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
    return [
        shlex.split(line, comments=True)[1:]
        for line in "".join(blocks).replace("\\\n", "").splitlines()
    ]


def test_any_of_three_machines_can_be_lost_with_its_disk(lab):
    up, join, add_user, login, train, get = commands()
    machines = [lab.machine(name) for name in ("first", "second", "third")]
    first, *others = machines
    line = first.start(*up)["line"]
    assert shlex.split(line)[1] == join[0]
    anna = lab.machine("anna")
    first.run(*add_user)
    (first.home / "anna.json").rename(anna.home / "anna.json")
    anna.run(*login)
    for machine in others:
        machine.join(line)
    first.shell("echo result > model", "--id", "earlier")

    last_step = lab.folder / "last-step"
    set_text(last_step, "1")
    (anna.home / "job").mkdir()
    (anna.home / "job/run_clm.py").write_text(f"LAST_STEP = {str(last_step)!r}\n{SCRIPT}")
    # This machine has no GPUs, and two cores.
    train[train.index("--nproc-per-node") + 1] = "1"
    job = subprocess.Popen(anna.command(*train), env=anna.environ, cwd=anna.home / "job")
    try:
        wait_for_checkpoint(anna, 1)
        for step, lost in enumerate(machines, start=2):
            lost.lose()
            survivor = next(machine for machine in machines if machine is not lost)
            assert survivor.read("earlier/files/model") == b"result\n"
            set_text(last_step, str(step))
            wait_for_checkpoint(anna, step)
            lost.join(survivor.invite_replica())
            lost.wait_until_green()
        set_text(last_step, "-1")
        assert job.wait() == 0
    finally:
        job.kill()
    anna.run(*get)
    assert (anna.home / "out/model.txt").read_text() == "[0, 1, 2, 3]"


def set_text(path, text):
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def wait_for_checkpoint(user, step):
    def is_stored():
        described = user.run("job", "describe", "run_clm", check=False).stdout
        return f"checkpoint-{step}" in described

    wait_until(is_stored)
