"""Like line.py, but no trainer pushes a gradient for one shard until a file exists."""

import pathlib
import sys
import time

import numpy as np

import raftgrid


def main() -> None:
    answers = pathlib.Path(sys.argv[1])
    silent = int(sys.argv[2])
    job = raftgrid.init()
    params = {"w": np.zeros(2, dtype=np.float32)}
    job.init_model(params, optimizer=raftgrid.SGD(lr=0.1))
    for step in job.rounds():
        if step.shard == silent and not answers.exists():
            # This trainer keeps the step and gets it again. A user's script would end here.
            step._assignment.is_answered = True
            time.sleep(0.05)
            continue
        step.load(params)
        x = np.random.default_rng(step.seed).uniform(-1.0, 1.0, 64).astype(np.float32)
        error = params["w"][0] * x + params["w"][1] - (2.0 * x + 1.0)
        step.push(
            {"w": np.array([np.mean(error * x), np.mean(error)], dtype=np.float32)}, weight=64
        )


if __name__ == "__main__":
    main()
