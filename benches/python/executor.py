"""Measures empty calls per second: `raftgrid.Executor` on three replicas, and Ray, in turns.

Both submit 1,000 calls, wait for their results, and repeat that. Ray stores nothing.
"""

import argparse
import os
import statistics
import subprocess
import time
from pathlib import Path

import raftgrid

ROOT = Path(__file__).resolve().parents[2]
WINDOW = 1000

RAY = f"""
import sys, time, ray
ray.init(include_dashboard=False, log_to_driver=False)
empty = ray.remote(lambda: 0)
print(ray.__version__, flush=True)
for line in sys.stdin:
    calls, start = 0, time.monotonic()
    while time.monotonic() - start < float(line):
        calls += len(ray.get([empty.remote() for _ in range({WINDOW})]))
    print(calls / (time.monotonic() - start), flush=True)
"""


def empty():
    return 0


def rate(seconds, name=None):
    with raftgrid.Executor(name, max_workers=os.cpu_count()) as executor:

        def window():
            return len(
                [future.result() for future in [executor.submit(empty) for _ in range(WINDOW)]]
            )

        for _ in range(3):  # the runners start
            window()
        calls = 0
        start = time.monotonic()
        while time.monotonic() - start < seconds:
            calls += window()
        return calls / (time.monotonic() - start)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument(
        "--bin", type=Path, default=ROOT / "target" / "release", help="folder with the programs"
    )
    parser.add_argument(
        "--ray", required=True, metavar="PYTHON", help="an interpreter that has Ray"
    )
    parser.add_argument("--seconds", type=float, default=5, help="of a turn")
    parser.add_argument("--turns", type=int, default=5)
    args = parser.parse_args()
    os.environ["PATH"] = f"{args.bin}{os.pathsep}{os.environ['PATH']}"
    pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    with (
        raftgrid.local_cluster(workers=1, slots=os.cpu_count()),
        subprocess.Popen([args.ray, "-c", RAY], **pipes) as ray,
    ):

        def rate_of_ray(seconds):
            print(seconds, file=ray.stdin, flush=True)
            return float(ray.stdout.readline())

        version = ray.stdout.readline().strip()
        rate_of_ray(1)
        turns = [
            (rate_of_ray(args.seconds), rate(args.seconds), rate(args.seconds, f"turn-{turn}"))
            for turn in range(args.turns)
        ]
    for column, what in enumerate(
        (f"Ray {version}", "Executor without a name", "Executor with a name")
    ):
        rates = [turn[column] for turn in turns]
        ratios = [turn[column] / turn[0] for turn in turns]
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        print(
            f"{what}: {statistics.median(rates):,.0f} per second, "
            f"{statistics.median(ratios):.2f} x Ray ({spread})"
        )


if __name__ == "__main__":
    main()
