"""Fits a line. With `--wait KEY`, round 30 waits until that key exists."""

import sys
import time

import numpy as np

import raftgrid

job = raftgrid.init()
params = {"w": np.zeros(8, np.float32)}
job.init_model(params, optimizer=raftgrid.SGD(lr=0.05))
for step in job.rounds():
    step.load(params)
    while step.round == 30 and len(sys.argv) > 2 and job.kv.get(sys.argv[2]) is None:
        time.sleep(0.2)
    rows = np.random.default_rng(step.seed).normal(size=(16, 8)).astype(np.float32)
    errors = (rows * (params["w"] - np.arange(8, dtype=np.float32))).sum(axis=1)
    step.push({"w": (rows * errors[:, None]).mean(axis=0)})
