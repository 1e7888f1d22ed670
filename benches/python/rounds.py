"""Measures durable rounds of a tiny model, with three replicas and trainers that compute nothing.

A round is at least one write. So each turn also measures single writes to the same cluster.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

TRAINER = """
import json, pathlib, sys, time
import numpy as np
import raftgrid

job = raftgrid.init()
params = {"w": np.zeros(int(sys.argv[1]), np.float32)}
job.init_model(params)
keys, starts = job.kv.without_job(), {}
for step in job.rounds():
    starts[step.round] = time.monotonic()
    step.load(params)
    step.push({"w": params["w"] - 1})
if job.task_id.endswith("trainer-0"):
    first, last = sorted(starts)[10], max(starts)
    time.sleep(1)  # the other trainers end
    start = time.monotonic()
    for _ in range(300):
        keys.put("bench", b"x")
    rates = (last - first) / (starts[last] - starts[first]), 300 / (time.monotonic() - start)
    pathlib.Path(sys.argv[2]).write_text(json.dumps(rates))
"""


def take(path):
    """Waits for the figures of a trainer, which runs on after its job."""
    for _ in range(600):
        time.sleep(0.1)
        if path.exists() and (text := path.read_text()):
            path.unlink()
            return json.loads(text)
    sys.exit("the trainer wrote no figures")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument(
        "--bin", type=Path, default=ROOT / "target" / "release", help="folder with the programs"
    )
    parser.add_argument("--trainers", type=int, default=2, help="each has one shard")
    parser.add_argument("--floats", type=int, default=1000, help="size of the model")
    parser.add_argument("--rounds", type=int, default=400, help="rounds of a turn")
    parser.add_argument("--turns", type=int, default=5)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        script = folder / "code" / "train.py"
        result = folder / "result.json"
        script.parent.mkdir()
        script.write_text(TRAINER)

        def gridctl(*words):
            command = [args.bin / "gridctl", "--dir", folder / "cluster", *words]
            done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
            if done.returncode:
                sys.exit(done.stderr)

        gridctl("dev", "up", "--detach", "--workers", args.trainers, "--python", sys.executable)
        try:
            turns = []
            for turn in range(args.turns):
                shape = [
                    "--shards",
                    args.trainers,
                    "--trainers",
                    args.trainers,
                    "--rounds",
                    args.rounds,
                ]
                gridctl(
                    "train", script, "--name", f"turn-{turn}", *shape, "--", args.floats, result
                )
                gridctl("job", "wait", f"turn-{turn}")
                turns.append(take(result))
        finally:
            gridctl("dev", "down")
    for what, rates in zip(("rounds", "single writes"), zip(*turns)):
        print(
            f"{what} per second: {statistics.median(rates):.0f} ({min(rates):.0f} to {max(rates):.0f})"
        )


if __name__ == "__main__":
    main()
