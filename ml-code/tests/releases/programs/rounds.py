"""A training with `job.rounds()`, whose gradients depend on the states of its shards."""

import numpy as np
from stumble import stumble

import raftgrid

job = raftgrid.init()
params = {"w": np.arange(4096, dtype=np.float32)}
job.init_model(params, raftgrid.Adam(lr=0.25))
for step in job.rounds():
    stumble(step.round == 3)
    step.load(params)
    # Above 1 MiB, a state is uploaded in the background.
    empty = {"seen": np.zeros(300_000, dtype=np.float32)}
    seen = (step.state or empty)["seen"] + np.float32(step.rows(64, 4).sum())
    # A subtraction gives the same bits on every processor.
    step.push({"w": params["w"] - seen[:4096]}, weight=1 + step.shard, state={"seen": seen})
