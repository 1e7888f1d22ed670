"""What failures cost an unchanged script for torchrun, under raftgrid and under torchrun.

Two machines train, and a third is idle. Each has its own network namespace and folders. raftgrid
has its defaults, and torchrun also has a shared disk. Needs root.

It fails if raftgrid doesn't recover, or restarts a healthy gang.
"""

import argparse
import math
import statistics
import sys
import time
from pathlib import Path

from bytes_cluster import Failure, say
from network import bits_per_second
from processor_time import ProcessorTime
from recovery_alarms import CONDITIONS, false_alarms, pids_of
from recovery_failures import long_run, one_failure, step_seconds
from recovery_systems import MACHINES, Raftgrid, Script, Torchrun, TunedTorchrun, on_new_machines

ROOT = Path(__file__).resolve().parents[2]
SYSTEMS = {"raftgrid": Raftgrid, "torchrun": Torchrun, "tuned": TunedTorchrun}
FAILURES = ["crash", "power", "leader", "hang", "bad-gpu"]
LARGE_RATE = "1gbit"


def row(*cells):
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def head(*names):
    print()
    row(*names)
    row(*["---"] * len(names))


def summary(values):
    """Returns the median, and the range."""
    low, middle, high = (f"{of(values):.1f}" for of in (min, statistics.median, max))
    return (middle if low == high else f"{middle} ({low} to {high})").replace("inf", "none")


def recover(kind, failure, args, script=Script(), rate=None):  # noqa: B008
    with on_new_machines(kind, args, script) as system:
        if rate:
            system.network.limit(MACHINES, rate)
        recovery = one_failure(system, failure, args.patience)
    say(f"{failure}, {kind.name}: {recovery}")
    if kind is Raftgrid and math.isinf(recovery.stepped_s):
        raise Failure(f"raftgrid hasn't recovered from {failure} in {args.patience:g} s")
    return recovery


def runs_of(kind, failure, args):
    """torchrun has no leader, and only waits in a hang."""
    if kind is Raftgrid or failure in ("crash", "power"):
        return args.runs
    return int(kind is Torchrun and failure != "leader")


def table(args):
    head("failure", "system", "script starts, s", "next step, s", "reported, s", "restarts")
    for failure in args.failures:
        results = {kind: [] for kind in args.systems if runs_of(kind, failure, args)}
        for run in range(args.runs):
            for kind in (it for it in results if run < runs_of(it, failure, args)):
                results[kind].append(recover(kind, failure, args))
        for kind, recoveries in results.items():
            row(failure, kind.name, *map(summary, zip(*recoveries)))


def long(args):
    head("system", "minutes", "failures", "lost time, s")
    for kind in args.systems:
        with on_new_machines(kind, args, Script(every=40)) as system:
            lost_s, failures = long_run(system, args.minutes, args.seed)
            if kind is Raftgrid:
                say(f"job describe has this goodput: {system.describe()['goodput']}")
        row(kind.name, args.minutes, failures, f"{lost_s:.0f}")


def large(args):
    head("checkpoint, MB", "its transfer, s", "script starts, s", "next step, s")
    for script in (Script(), Script(megabytes=args.megabytes // 2, every=80)):
        runs = [recover(Raftgrid, "power", args, script, LARGE_RATE) for _ in range(args.runs)]
        transfer_s = 2 * script.megabytes * 8e6 / bits_per_second(LARGE_RATE)
        times = [it.started_s for it in runs], [it.stepped_s for it in runs]
        row(2 * script.megabytes, f"{transfer_s:.1f}", *map(summary, times))


def calm(args):
    head("system", "step, ms", "workerd, % of a core")
    results = {kind: [] for kind in args.systems if kind is not TunedTorchrun}
    for _ in range(args.runs):
        for kind, runs in results.items():
            with on_new_machines(kind, args, Script(every=10**9, step_seconds=0.05)) as system:
                runs.append(watch(system, args.calm_seconds))
    for kind, runs in results.items():
        row(kind.name, *(f"{statistics.median(values):.2f}" for values in zip(*runs)))


def watch(system, seconds):
    """Returns the milliseconds of a step, and the percent of a core that its worker uses."""
    system.start()
    time.sleep(5)  # until torchrun's spare has imported torch
    workers = pids_of(system, system.newest_step(rank=0).machine, "workerd")
    before = {pid: ProcessorTime.of(pid) for pid in workers}
    began = time.time()
    time.sleep(seconds)
    used_s = sum(ProcessorTime.of(pid).since(it).total_s for pid, it in before.items())
    steps = [it for it in system.events("step", began) if it.rank == 0]
    return 1_000 * step_seconds(steps), 100 * used_s / seconds


def alarms(args):
    head("condition", "minutes", "restarts", "steps")
    for name in args.conditions:
        condition = CONDITIONS[name]
        with on_new_machines(Raftgrid, args, Script(megabytes=1), **condition.link) as system:
            restarts, steps = false_alarms(system, condition, 60 * args.alarm_minutes)
        row(name, f"{args.alarm_minutes:g}", restarts, steps)
        if restarts > condition.restarts_max or not steps:
            raise Failure(f"the gang didn't run through the condition {name}")


PARTS = {it.__name__: it for it in (table, long, large, calm, alarms)}


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--bin", type=Path, required=True, help="folder with gridctl, controld and workerd")
    add("--parts", nargs="+", choices=PARTS, default=["table"], help="to measure")
    add("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS), help="to run in turns")
    add("--failures", nargs="+", choices=FAILURES, default=FAILURES, help="of the part table")
    add("--runs", type=int, default=5, help="of each failure; a row has their medians")
    add("--patience", type=float, default=150, help="seconds until a recovery counts as none")
    add("--minutes", type=int, default=20, help="of the part long, with one failure in each")
    add("--seed", type=int, default=1, help="of the moments of these failures")
    add("--megabytes", type=int, default=1_000, help="of a checkpoint in the part large")
    add("--calm-seconds", type=float, default=20, help="of each run of the part calm")
    add("--conditions", nargs="+", choices=CONDITIONS, default=list(CONDITIONS), help="of alarms")
    add("--alarm-minutes", type=float, default=30, help="of each condition")
    add("--folder", type=Path, default=ROOT / "target/bench-recovery", help="for the disks")
    add("--keep", action="store_true", help="keep the disks, with the logs")
    args = parser.parse_args()
    args.systems = [SYSTEMS[name] for name in args.systems]
    return args


def main():
    args = parse_arguments()
    try:
        for name in args.parts:
            PARTS[name](args)
    except Failure as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
