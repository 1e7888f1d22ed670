"""Learns to separate two clouds of points.

If $GATES names a folder, the script waits before round N while the file N exists there. It kills
itself once if the file kill-N exists.
"""

import os
import pathlib
import signal
import time

import numpy as np

import raftgrid

gates = pathlib.Path(os.environ.get("GATES", "no-gates"))
job = raftgrid.init()
params = {"w": np.linspace(-0.3, 0.3, 8)}
job.init_model(params, raftgrid.SGD(lr=job.config.get("lr", 0.4)))
print("learning to separate the clouds")
for step in job.rounds():
    while (gates / str(step.round)).exists():
        time.sleep(0.02)
    if (gates / f"kill-{step.round}").exists():
        (gates / f"kill-{step.round}").unlink()
        os.kill(os.getpid(), signal.SIGKILL)
    step.load(params)
    points = np.random.default_rng(step.seed).normal(size=(256, 8))
    labels = points @ np.cos(np.arange(8)) > 0
    chances = 1 / (1 + np.exp(-points @ params["w"]))
    metrics = {
        "loss": float(-np.log(np.where(labels, chances, 1 - chances)).mean()),
        "accuracy": float(((chances > 0.5) == labels).mean()),
    }
    step.push(
        {"w": points.T @ (chances - labels) / len(labels)}, weight=len(labels), metrics=metrics
    )

points = np.random.default_rng(0).normal(size=(4096, 8))
job.result(
    {
        "test_accuracy": float(
            ((points @ params["w"] > 0) == (points @ np.cos(np.arange(8)) > 0)).mean()
        )
    }
)
