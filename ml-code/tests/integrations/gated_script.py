"""A training that makes only the updates which its test allows, and writes down each one.

usage: gated_script.py FOLDER KIND OPTIONS
"""

import ast
import importlib
import json
import os
import sys
import time
from pathlib import Path

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.data import DataLoader, DistributedSampler
from toy_training import Classifier, Points, is_first_rank, note

import raftgrid
from raftgrid.pytorch import _pace, _start

FOLDER = Path(sys.argv[1])
PROCESS = f"{os.environ['RAFTGRID_TASK'].split('/')[-1]}.{os.environ['RAFTGRID_ATTEMPT']}"
seen = {}


def find_start(backend, find=_start.find):
    (FOLDER / f"{PROCESS}.started").touch()
    start = find(backend)
    seen["shard"] = start.steps[-1].shard
    return start


def before_forward(module, _, batch):
    if module.training:
        seen["rows"] = batch["row"].tolist()


def after_step(optimizer, *_):
    adam_steps = int(next(iter(optimizer.state.values()))["step"]) - 1
    update = {"step": adam_steps, "adam": adam_steps, "lr": optimizer.param_groups[0]["lr"], **seen}
    while update["step"] >= int((FOLDER / "limit").read_text()):
        time.sleep(0.01)
    note(FOLDER / "updates", json.dumps(update))


def loop(rows, every, epochs, slow_shard=None, ballast=0, forgets=False, **averaging):
    torch.manual_seed(1)
    model = Classifier()
    if "RANK" in os.environ:
        torch.distributed.init_process_group("gloo")
        model = torch.nn.parallel.DistributedDataParallel(model)
    optimizer = torch.optim.Adam(model.parameters(), 0.01)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)
    declared = [scheduler] if forgets else [scheduler, optimizer]
    run = raftgrid.Run(model, declared, every=every, **averaging)
    data = run.shard_of(Points(rows))
    order = {"sampler": DistributedSampler(data)} if "RANK" in os.environ else {"shuffle": True}
    loader = DataLoader(data, batch_size=4, **order)
    run.state.setdefault("ballast", torch.zeros(ballast))
    run.state.setdefault("step", 0)
    run.state.setdefault("evaluations", 0)
    for epoch in run.epochs(epochs):
        for batch in run.batches(loader):
            seen.update(step=epoch * len(loader) + run.position, counter=run.state["step"])
            seen.update(draw=torch.rand(()).item())
            model(**batch)["loss"].backward()
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
            run.state["step"] += 1
            time.sleep(0.5 * (run.shard == slow_shard))
        if run.is_main:
            run.state["evaluations"] += 1
            note("best.txt", epoch, run.state["evaluations"])
    if is_first_rank():
        torch.save(model.state_dict(), "final.pt")


def main():
    options = ast.literal_eval(sys.argv[3])
    _start.find = find_start
    if "slow_shard" not in options:
        _pace.GRACE_S_MIN = float("inf")  # a trainer that waits for its test isn't slow
    build = Classifier.__init__

    def build_with_hook(module, *args, **named):
        build(module, *args, **named)
        module.register_forward_pre_hook(before_forward, with_kwargs=True)

    Classifier.__init__ = build_with_hook
    register_optimizer_step_post_hook(after_step)
    if sys.argv[2] == "loop":
        loop(**options)
    else:
        importlib.import_module(f"{sys.argv[2]}_script").script(True, **options)


main()
