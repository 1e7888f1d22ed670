"""Learns to separate two clouds of points. Waits before round N while the file GATES/N exists."""

import pathlib
import sys
import time

import numpy as np

import raftgrid

gates = pathlib.Path(sys.argv[1])
job = raftgrid.init()
params = {"w": np.linspace(-0.3, 0.3, 8)}
job.init_model(params, raftgrid.SGD(lr=0.4))
for step in job.rounds():
    while (gates / str(step.round)).exists():
        time.sleep(0.02)
    step.load(params)
    points = np.random.default_rng(step.seed).normal(size=(256, 8))
    labels = points @ np.cos(np.arange(8)) > 0
    chances = 1 / (1 + np.exp(-points @ params["w"]))
    metrics = {
        "loss": float(-np.log(np.where(labels, chances, 1 - chances)).mean()),
        "accuracy": float(((chances > 0.5) == labels).mean()),
    }
    step.push({"w": points.T @ (chances - labels) / len(labels)}, weight=len(labels), metrics=metrics)
