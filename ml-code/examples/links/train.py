"""DiLoCo for slow links, with random numbers and a pause in place of real training.

The changes are Gaussian. Half of their variance is the same in all shards. The inner state has the
size of Adam's.
"""

import argparse
import json
import time

import numpy as np

import raftgrid

ROW = 1024
TENSOR_ROWS = 2048

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--parameters", type=int, default=1_000_000)
parser.add_argument("--compute", type=float, default=0.0, help="seconds of each step")
parser.add_argument("--bits", type=int, choices=[32, 16, 8, 4], default=4)
parser.add_argument("--stateless", action="store_true", help="no inner state")
parser.add_argument(
    "--events", help="file to which the start and the end of each step are appended"
)
args = parser.parse_args()
job = raftgrid.init(rounds=3, num_shards=2)


def gaussian(seed, deviation):
    random = np.random.default_rng(seed)
    rows = -(-args.parameters // ROW)
    return {
        f"layer{first // TENSOR_ROWS}": np.float32(deviation)
        * random.standard_normal((min(TENSOR_ROWS, rows - first), ROW), np.float32)
        for first in range(0, rows, TENSOR_ROWS)
    }


def note(event, step):
    if args.events:
        with open(args.events, "a", encoding="utf-8") as file:
            file.write(
                json.dumps(dict(event=event, round=step.round, node=job.node_id, at=time.time()))
                + "\n"
            )


params = gaussian(job.seed, 0.02)
job.init_model(params, raftgrid.DiLoCo(), bits=args.bits)
for step in job.rounds():
    step.load(params)
    state = step.state or {"first": {}, "second": {}}
    note("start", step)
    end_s = time.monotonic() + args.compute
    shared = gaussian((job.seed, step.round, 1), 0.001)
    for name, own in gaussian(step.seed, 0.001).items():
        change = shared.pop(name) + own
        params[name] -= change
        if not args.stateless:
            state["first"][name] = 0.9 * state["first"].get(name, 0.0) + 0.1 * change
            state["second"][name] = 0.99 * state["second"].get(name, 0.0) + 0.01 * change * change
    time.sleep(max(0.0, end_s - time.monotonic()))
    note("end", step)
    step.push_delta(None, params, state=None if args.stateless else state)
if job.is_local:
    job.load_final(params)
    print("model", job.model_sha256)
