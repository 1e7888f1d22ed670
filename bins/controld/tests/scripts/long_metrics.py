"""Sends the longest metrics, plus as many bytes as the argument says. Each shard has other
names."""

import sys

import numpy as np

import raftgrid
from raftgrid._generated.wire_limits import METRICS_BYTES_MAX

extra_bytes = int(sys.argv[1])
job = raftgrid.init()
params = {"w": np.zeros(2, dtype=np.float32)}
job.init_model(params, optimizer=raftgrid.SGD(lr=0.1))
for step in job.rounds():
    step.load(params)
    rest = METRICS_BYTES_MAX - len('{"a":1.0}') + extra_bytes
    step.push({"w": np.ones(2, dtype=np.float32)}, metrics={"ab"[step.shard] + "x" * rest: 1.0})
