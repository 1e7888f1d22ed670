"""Trains a vector of 400 kB, large enough for its artifacts to be erasure-coded.

The first argument sets another length, and the second one `bits`.
"""

import sys

import numpy as np

import raftgrid

PLACES = int(sys.argv[1]) if sys.argv[1:] else 100_000
BITS = int(sys.argv[2]) if sys.argv[2:] else 32


def main() -> None:
    job = raftgrid.init(rounds=20, num_shards=2)
    params = {"w": np.zeros(PLACES, dtype=np.float32)}
    job.init_model(params, optimizer=raftgrid.SGD(lr=0.1, momentum=0.5), bits=BITS)
    for step in job.rounds():
        step.load(params)
        target = np.random.default_rng(step.seed).standard_normal(PLACES, dtype=np.float32)
        step.push({"w": params["w"] - target})
    if job.is_local:
        job.load_final(params)
        print("model", job.model_sha256)


if __name__ == "__main__":
    main()
