"""A trainer with `job.rounds()`. The state of its shard is as large as that of Adam."""

import numpy as np
from pace import SETTINGS, lasting

import raftgrid

job = raftgrid.init()
params = {"w": np.zeros(SETTINGS["parameters"], np.float32)}
job.init_model(params, raftgrid.DiLoCo())
for step in job.rounds():
    step.load(params)
    mean, variance = step.state or (0.0, 0.0)
    with lasting(SETTINGS["step_s"]):
        noise = np.random.default_rng(step.seed).standard_normal(len(params["w"]), np.float32)
        mean = 0.9 * mean + 0.1 * noise
        variance = 0.99 * variance + 0.01 * noise * noise
        params["w"] -= 0.01 * mean
    step.push_delta(None, params, state=(mean, variance))
