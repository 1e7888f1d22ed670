"""The trainer of the storm: DiLoCo in NumPy, with an inner AdamW for each shard.

The moments of AdamW travel as the shard's state. A trainer that takes over a shard must get them,
or the model differs from that of the calm run.

A small network learns a wave. That takes milliseconds, so that 32 trainers fit on two cores. Each
step then waits for the variable `STEP_SECONDS`, as it would wait for a GPU. So most faults
hit a trainer while the round needs its shard.
"""

import os
import time

import numpy as np

import raftgrid

INPUTS = 2
HIDDEN = 64
BATCH = 32
LOCAL_STEPS = 20
RATE = 0.003
BETA1 = 0.9
BETA2 = 0.99
EPSILON = 1e-8
DECAY = 0.01


def make_params(seed):
    rng = np.random.default_rng(seed)
    return {
        "w1": rng.standard_normal((INPUTS, HIDDEN), np.float32),
        "b1": rng.standard_normal(HIDDEN, np.float32),
        "w2": rng.standard_normal(HIDDEN, np.float32) / np.float32(HIDDEN),
    }


def loss_and_gradients(params, rng):
    points = rng.standard_normal((BATCH, INPUTS), np.float32)
    hidden = np.tanh(points @ params["w1"] + params["b1"])
    error = hidden @ params["w2"] - np.sin(2 * points[:, 0]) * np.cos(points[:, 1])
    back = error[:, None] * params["w2"] * (1 - hidden**2) / BATCH
    gradients = {"w1": points.T @ back, "b1": back.sum(axis=0), "w2": error @ hidden / BATCH}
    return float((error**2).mean()), gradients


def new_adamw(params):
    def zeros():
        return {name: np.zeros_like(array) for name, array in params.items()}

    return {"steps": 0, "mean": zeros(), "square": zeros()}


def adamw_step(params, gradients, state):
    state["steps"] += 1
    for name, gradient in gradients.items():
        state["mean"][name] = BETA1 * state["mean"][name] + (1 - BETA1) * gradient
        state["square"][name] = BETA2 * state["square"][name] + (1 - BETA2) * gradient**2
        mean = state["mean"][name] / (1 - BETA1 ** state["steps"])
        square = state["square"][name] / (1 - BETA2 ** state["steps"])
        params[name] -= RATE * (mean / (np.sqrt(square) + EPSILON) + DECAY * params[name])


def main():
    job = raftgrid.init()
    params = make_params(job.seed)
    job.init_model(params, raftgrid.DiLoCo(lr=0.7, momentum=0.9))
    for step in job.rounds():
        step.load(params)
        state = step.state if step.round > 0 else new_adamw(params)
        rng = np.random.default_rng(step.seed)
        for _ in range(LOCAL_STEPS):
            loss, gradients = loss_and_gradients(params, rng)
            adamw_step(params, gradients, state)
        time.sleep(float(os.environ.get("STEP_SECONDS", 0)))
        step.push_delta(None, params, metrics={"loss": loss}, state=state)
    job.load_final(params)
    params["w1"].tofile("final.bin")
    job.result({"model_sha256": job.model_sha256})


if __name__ == "__main__":
    main()
