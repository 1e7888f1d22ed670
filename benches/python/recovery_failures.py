"""Gives the script its failures, and measures what they cost."""

import itertools
import math
import os
import random
import signal
import statistics
import time
from typing import NamedTuple

from recovery_systems import MACHINES, START_PATIENCE_S, Raftgrid, require, wait_for

FAILURE_INTERVAL_S = 60
OFF_S = 25
"""Of a machine that has lost its power in the long run."""
MOMENTS_S = (5, 30)
"""In each minute of it, so that the machine is back before the next failure."""
HANG_POLL_S = 1


class Recovery(NamedTuple):
    """Seconds after the failure. They are infinite if the job hasn't got that far."""

    started_s: float = math.inf
    stepped_s: float = math.inf
    reported_s: float = math.inf
    restarts: int = 0


def choose_leader(system, kind):
    """Lets the machine of rank 1 lead, or another one."""
    victim = system.newest_step(rank=1).machine
    other = next(it for it in MACHINES if it != victim)
    if kind in ("power", "leader"):
        system.lead_from(victim if kind == "leader" else other)


def inject(system, kind):
    """Lets rank 1 or its machine fail. Returns that machine."""
    victim = system.newest_step(rank=1)
    if kind == "crash":
        os.kill(victim.pid, signal.SIGKILL)
    elif kind in ("power", "leader"):
        system.power_off(victim.machine)
    else:
        if kind == "bad-gpu":
            system.break_gpu(victim.machine)
        (system.folder / f"{kind}-{victim.machine}").touch()
    return victim.machine


def one_failure(system, kind, patience_s):
    system.start(has_gpus=kind == "bad-gpu")
    choose_leader(system, kind)
    # Just before a save, so that the one before it is stored.
    every = system.script.every
    target = max(3, system.newest_step(rank=0).step // every + 2) * every - 2
    require("the third save", lambda: system.events("step")[-1].step >= target, START_PATIENCE_S)
    began = time.time()
    inject(system, kind)
    reported_s = _time_of_report(system, began, patience_s) if kind == "hang" else math.inf
    step = wait_for(lambda: _first_new_step(system, began), began + patience_s - time.time())
    restarts = sum(it.rank == 0 for it in system.events("start", began))
    if not step:
        return Recovery(reported_s=reported_s, restarts=restarts)
    started = max(it.at for it in system.events("start", began))
    return Recovery(started - began, step.at - began, reported_s, restarts)


def _first_new_step(system, after):
    ready = system.events("ready", after)
    return next(iter(system.events("step", ready[0].at)), None) if ready else None


def _time_of_report(system, began, patience_s):
    while isinstance(system, Raftgrid) and time.time() < began + patience_s:
        if system.describe()["hang"]:
            return time.time() - began
        time.sleep(HANG_POLL_S)
    return math.inf


def long_run(system, minutes, seed):
    """Has one failure in each minute. Returns the lost seconds, and the number of failures."""
    system.start()
    moments = random.Random(seed)
    began = time.time()
    failures = 0
    for minute, kind in zip(range(minutes), itertools.cycle(["crash", "power", "leader"])):
        at = began + minute * FAILURE_INTERVAL_S + moments.uniform(*MOMENTS_S)
        if _is_stepping(system):
            choose_leader(system, kind)
        _sleep_until(at)
        # A system that hasn't recovered yet is spared.
        if _is_stepping(system):
            failures += 1
            victim = inject(system, kind)
            if kind != "crash":
                _sleep_until(at + OFF_S)
                system.power_on(victim)
    _sleep_until(began + minutes * FAILURE_INTERVAL_S)
    steps = [it for it in system.events("step") if it.rank == 0]
    done = max(it.step for it in steps) - steps[0].step
    return time.time() - steps[0].at - done * step_seconds(steps), failures


def step_seconds(steps):
    """Returns the mean time of a step of one rank, with its share of the saves."""
    return statistics.fmean(b.at - a.at for a, b in itertools.pairwise(steps) if a.pid == b.pid)


def _is_stepping(system):
    return system.newest_step(rank=1).at > time.time() - 4 * system.script.step_seconds


def _sleep_until(at):
    time.sleep(max(0.0, at - time.time()))
