"""Measures the goodput of a job from outside: the time of the updates that the ledger has accepted,
divided by the time of the workers that were there. It needs root.

Each worker has one shard, and the cluster has its default timeouts. The scenarios:

  calm      nothing fails
  churn     each minute a worker is killed, and a new one comes 10 s later
  one-lost  a worker is killed after 30 s, and stays away
  one-slow  one worker needs 1.5 times as long, and counts as two thirds of a worker

With --elastic, the script is a loop with `raftgrid.Run`, and the last three are the default.
"""

import argparse
import json
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from network import Network
from network_cluster import NetworkCluster

TRAINERS = Path(__file__).resolve().parent / "goodput_trainers"
SCENARIOS = ["calm", "churn", "one-lost", "one-slow"]
JOB = "goodput"
STEP_S = 4.0
UPDATES_PER_STEP = 20
SLOWDOWN = 1.5
FIRST_KILL_S = 30
KILL_EVERY_S = 60
AWAY_S = 10
WARM_UP_ROUNDS = 3
"""They have the start of the scripts, and the verification that each job makes once."""
ROUND_TIMEOUT_S = 600
POLL_S = 0.2


class Commit(NamedTuple):
    """The job right after a round."""

    at_s: float
    goodput: dict


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--bin", required=True, help="folder with the programs")
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS)
    parser.add_argument("--script", choices=["rounds", "loop"])
    parser.add_argument("--elastic", action="store_true", help="as for gridctl train")
    parser.add_argument("--workers", type=int, default=8)
    parser.add_argument("--parameters", type=int, default=500_000)
    parser.add_argument("--delay", type=int, default=0, help="as for raftgrid.Run")
    parser.add_argument("--seconds", type=float, default=180, help="of each scenario")
    parser.add_argument("--stretch", type=float, default=1, help="multiplies all times")
    parser.add_argument("flags", nargs="*", help="of gridctl train, after --")
    args = parser.parse_args()
    args.scenarios = args.scenarios or (SCENARIOS[1:] if args.elastic else SCENARIOS[:2])
    args.script = args.script or ("loop" if args.elastic else "rounds")
    args.flags += ["--elastic"] if args.elastic else []
    return args


def submit(cluster, args, slowdowns):
    settings = {
        "parameters": args.parameters,
        "step_s": STEP_S * args.stretch,
        "every": UPDATES_PER_STEP,
        "delay": args.delay,
        "slowdowns": slowdowns,
    }
    flags = ["--name", JOB, "--shards", args.workers, "--rounds", 1_000_000, *args.flags]
    cluster.gridctl("train", TRAINERS / f"{args.script}.py", *flags, "--", json.dumps(settings))


def wait_for_round(cluster, rounds):
    deadline_s = time.monotonic() + ROUND_TIMEOUT_S
    while (job := cluster.gridctl("job", "describe", JOB))["rounds_committed"] < rounds:
        if time.monotonic() > deadline_s or job["reason"]:
            raise SystemExit(
                f"the job doesn't reach round {rounds}: {job['reason'] or job['waits']}"
            )
        time.sleep(POLL_S)
    return Commit(time.monotonic(), job["goodput"])


def inject_faults(cluster, scenario, args, began_s):
    """Returns when each killed worker went away, and when it came back."""

    def sleep_until(seconds):
        time.sleep(max(0.0, began_s + seconds * args.stretch - time.monotonic()))
        return time.monotonic()

    churn = range(FIRST_KILL_S, int(args.seconds) - AWAY_S, KILL_EVERY_S)
    kills = {"churn": churn, "one-lost": [FIRST_KILL_S]}.get(scenario, [])
    absences = []
    for number, at in enumerate(kills):
        machine = cluster.workers[number % args.workers]
        left_s = sleep_until(at)
        cluster.kill_worker(machine)
        back_s = float("inf")
        if scenario == "churn":
            back_s = sleep_until(at + AWAY_S)
            cluster.start_worker(machine, node=f"new-{number}")
        absences.append((left_s, back_s))
    sleep_until(args.seconds)
    return absences


def measure(cluster, scenario, args):
    slowdowns = {cluster.workers[0]: SLOWDOWN} if scenario == "one-slow" else {}
    submit(cluster, args, slowdowns)
    first = wait_for_round(cluster, WARM_UP_ROUNDS)
    absences = inject_faults(cluster, scenario, args, first.at_s)
    last = wait_for_round(cluster, cluster.gridctl("job", "describe", JOB)["rounds_committed"] + 1)

    updates = last.goodput["updates"] - first.goodput["updates"]
    steps = updates / UPDATES_PER_STEP or last.goodput["steps"] - first.goodput["steps"]
    workers = sum(1 / slowdowns.get(worker, 1) for worker in cluster.workers)
    away_s = sum(min(back_s, last.at_s) - left_s for left_s, back_s in absences)
    paid_s = workers * (last.at_s - first.at_s) - away_s
    goodput = steps * STEP_S * args.stretch / paid_s
    name = f"{scenario}, elastic" if args.elastic else scenario
    print(f"{name}: goodput {goodput:.1%}; {steps:.0f} steps counted, {len(absences)} kills")
    print(f"  as the job reports it: {own_account(first, last)}", flush=True)


def own_account(first, last):
    before = first.goodput["trainer_ms"]
    parts = {part: ms - before[part] for part, ms in last.goodput["trainer_ms"].items()}
    return ", ".join(f"{part} {ms / sum(parts.values()):.1%}" for part, ms in parts.items())


def main():
    args = parse_arguments()
    for scenario in args.scenarios:
        with tempfile.TemporaryDirectory() as folder, Network(Path(folder, "logs")) as network:
            measure(NetworkCluster(network, args.bin, folder, args.workers, "lan"), scenario, args)


if __name__ == "__main__":
    main()
