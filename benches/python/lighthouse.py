"""Measures raftgrid's lighthouse beside that of torchft, in turns and with torchft's real client.

pip install --no-deps torchft==0.2.0
python benches/python/lighthouse.py --bin target/release --kills 100 2>lighthouse.log
"""

import argparse
import math
import multiprocessing
import sys
import tempfile
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from itertools import repeat
from pathlib import Path

HARNESS = Path(__file__).resolve().parents[2] / "ml-code/tests/integrations"
sys.path.insert(0, str(HARNESS))

from lighthouses import HEARTBEAT_INTERVAL, TIMEOUT, Grid, Job, load_torchft, server, wait_for  # noqa: E402

WARM_UP_STEPS = 50
SETTLE_S = 1.0
"""Time between the restart of a replica and the next kill."""

# The timeouts are those of the program torchft_lighthouse.
ORIGINAL = """
import signal, sys
sys.path.insert(0, {harness!r})
from lighthouses import load_torchft
lighthouse = load_torchft().LighthouseServer("127.0.0.1:0", {replicas}, join_timeout_ms=60_000)
print("TORCHFT_LIGHTHOUSE=http://127.0.0.1:" + lighthouse.address().rsplit(":", 1)[1], flush=True)
signal.pause()
"""


def start_original(replicas):
    return server([sys.executable, "-c", ORIGINAL.format(harness=str(HARNESS), replicas=replicas)])


def report(name, seconds, unit):
    ordered = sorted(seconds)
    p50, p99, longest = (
        1000 * ordered[math.ceil(share * len(ordered)) - 1] for share in (0.5, 0.99, 1)
    )
    print(
        f"{name:24} p50 {p50:7.2f} ms   p99 {p99:7.2f} ms   max {longest:7.2f} ms   {len(ordered)} {unit}",
        flush=True,
    )


def in_threads(urls, steps):
    """Returns the duration of each call. A call includes the wait for the other replicas."""
    with Job(urls, allreduce=False) as job:
        job.advance(WARM_UP_STEPS + steps)
    job.check()
    return [
        call.ended - call.started for calls in job.calls.values() for call in calls[WARM_UP_STEPS:]
    ]


def run_replica(url, rank, replicas, steps):
    client = load_torchft().LighthouseClient(url, TIMEOUT)
    name = f"r{rank}"
    has_ended = threading.Event()
    seconds = []

    def send_heartbeats():
        while not has_ended.wait(HEARTBEAT_INTERVAL.total_seconds()):
            client.heartbeat(name)

    threading.Thread(target=send_heartbeats).start()
    try:
        for step in range(WARM_UP_STEPS + steps):
            started = time.perf_counter()
            quorum = client.quorum(name, TIMEOUT, step=step)
            seconds.append(time.perf_counter() - started)
            assert [member.step for member in quorum.participants] == [step] * replicas
    finally:
        has_ended.set()
    return seconds[WARM_UP_STEPS:]


def in_processes(urls, steps):
    """Like `in_threads`. As in a real job, the replicas don't share Python's global lock."""
    with ProcessPoolExecutor(len(urls), multiprocessing.get_context("spawn")) as pool:
        replicas = pool.map(run_replica, urls, range(len(urls)), repeat(len(urls)), repeat(steps))
        return [seconds for calls in replicas for seconds in calls]


def turn_of_original(args):
    with start_original(args.replicas) as original:
        return args.in_peace([original.url] * args.replicas, args.steps)


def start_endpoints(grid, name, replicas):
    return [grid.endpoint(name, "--min-replicas", replicas) for _ in range(replicas)]


def turn_of_raftgrid(grid, name, args):
    with grid.processes:
        return args.in_peace(start_endpoints(grid, name, args.replicas), args.steps)


def turn_of_one_endpoint(grid, name, args):
    """Replicas on the same machine can share its endpoint."""
    with grid.processes:
        return args.in_peace(
            [grid.endpoint(name, "--min-replicas", args.replicas)] * args.replicas, args.steps
        )


def kill_original(replicas):
    with (
        start_original(replicas) as original,
        Job([original.url] * replicas, allreduce=False) as job,
    ):
        job.advance(WARM_UP_STEPS)
        original.kill()
        wait_for("a failure", lambda: job.failures)
    print(
        f"{'original, first kill':24} {len(job.failures)} of {replicas} replicas fail", flush=True
    )


def kill_leaders(grid, args):
    """Reports the longest call of any replica during each kill."""
    spans = []
    with grid.processes, Job(start_endpoints(grid, "kills", args.replicas), allreduce=True) as job:
        while len(spans) < args.kills and not job.failures:
            time.sleep(SETTLE_S)
            first = job.steps()
            with grid.without_leader():
                job.advance(WARM_UP_STEPS)
                spans.append(slice(first, job.steps()))
    job.check()
    longest = [
        max(call.ended - call.started for calls in job.calls.values() for call in calls[span])
        for span in spans
    ]
    report("raftgrid, over a kill", longest, "kills")
    numbers = {call.number for call in job.calls["r0"]}
    print(
        f"{'':24} 0 of {args.replicas} replicas fail, {job.steps()} quorums, {len(numbers)} distinct numbers"
    )


def measure(grid, args):
    original = []
    ours = []
    shared = []
    for turn in range(args.turns):
        original += turn_of_original(args)
        if grid:
            ours += turn_of_raftgrid(grid, f"peace-{turn}", args)
            shared += turn_of_one_endpoint(grid, f"shared-{turn}", args)
    report("original, in peace", original, "calls")
    kill_original(args.replicas)
    if grid:
        report("raftgrid, in peace", ours, "calls")
        report("raftgrid, one endpoint", shared, "calls")
    if grid and args.kills:
        kill_leaders(grid, args)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "--bin",
        help="folder with gridctl, controld and workerd; without it, only the original runs",
    )
    parser.add_argument("--replicas", type=int, default=8)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--steps", type=int, default=1000, help="quorums in each turn")
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument(
        "--processes",
        action="store_true",
        help="without kills, run each replica in its own process",
    )
    args = parser.parse_args()
    args.in_peace = in_processes if args.processes else in_threads
    if load_torchft() is None:
        parser.error("torchft is missing; try: pip install --no-deps torchft==0.2.0")
    if not args.bin:
        return measure(None, args)
    with tempfile.TemporaryDirectory() as folder:
        grid = Grid(args.bin, folder)
        grid.gridctl("dev", "up", "--detach", "--workers", "0")
        try:
            measure(grid, args)
        finally:
            grid.gridctl("dev", "down")


if __name__ == "__main__":
    main()
