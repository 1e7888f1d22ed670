"""Like line.py, but it stays in the middle of round 1 until the test creates the file `go`."""

import pathlib
import sys
import time

import numpy as np

import raftgrid


def main() -> None:
    marks = pathlib.Path(sys.argv[1])
    job = raftgrid.init()
    params = {"w": np.zeros(2, dtype=np.float32)}
    job.init_model(params, optimizer=raftgrid.SGD(lr=0.1))
    for step in job.rounds():
        step.load(params)
        (marks / f"began-{step.round}-{step.shard}").touch()
        while step.round == 1 and not (marks / "go").exists():
            time.sleep(0.01)
        grad = np.full(2, 0.5 + step.shard, dtype=np.float32)
        step.push({"w": grad}, weight=1, metrics={"loss": 1.0})


if __name__ == "__main__":
    main()
