"""Conditions under which a healthy gang must not restart."""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from recovery_systems import MACHINES

FLOOD_PORT = 9_000
SINK = f"""
import socket
server = socket.create_server(("", {FLOOD_PORT}))
while connection := server.accept()[0]:
    while connection.recv(1 << 20):
        pass
"""
# It pauses, so that the queues fill again and again. Cubic fills them, and BBR wouldn't.
SOURCE = f"""
import socket, sys, time
while True:
    time.sleep(float(sys.argv[2]))
    with socket.create_connection((sys.argv[1], {FLOOD_PORT})) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
        end = time.monotonic() + 60
        while time.monotonic() < end:
            connection.sendall(bytes(1 << 16))
"""
BUSY_LOOPS_PER_CORE = 8


class Condition(NamedTuple):
    begin: Callable
    """It gets the system, and the seconds of the run."""
    link: dict = {}  # noqa: RUF012
    """For `Network.add`. Each packet passes two links."""
    restarts_max: int = 0


def flood(system, rate, queue_ms, pause_s):
    """Fills each link in both directions."""
    network = system.network
    network.limit(MACHINES, rate, queue_ms)
    for machine, target in zip(MACHINES, MACHINES[1:] + MACHINES[:1]):
        network.start(machine, [sys.executable, "-c", SINK], f"{machine}-sink")
        source = [sys.executable, "-c", SOURCE, network.addresses[target], pause_s]
        network.start(machine, source, f"{machine}-source")


def lose_packets(system, _):
    system.network.loss = 0.025


def starve(system, _):
    for number in range(BUSY_LOOPS_PER_CORE * os.cpu_count()):
        # The kernel may share the processors among sessions first.
        loop = ["setsid", "sh", "-c", "while :; do :; done"]
        system.network.start(MACHINES[number % len(MACHINES)], loop, f"loop-{number}")


def stop_replicas(system, _):
    """Stops all for twice the lease."""
    pids = [pid for machine in MACHINES for pid in pids_of(system, machine, "controld")]
    for number, seconds in ((signal.SIGSTOP, 30), (signal.SIGCONT, 0)):
        for pid in pids:
            os.kill(pid, number)
        time.sleep(seconds)


def pause(kind):
    """The script pauses for half of the run, with its function of this name."""
    return lambda system, seconds: (system.folder / "pause").write_text(f"{kind} {seconds / 2}")


def pids_of(system, machine, program):
    found = []
    for pid in system.network.pids(machine):
        with contextlib.suppress(OSError):  # it has ended
            found += [pid] * (Path(f"/proc/{pid}/exe").resolve().name == program)
    return found


CONDITIONS = {
    "full-links": Condition(lambda system, _: flood(system, "100mbit", queue_ms=50, pause_s=1)),
    "queues": Condition(lambda system, _: flood(system, "10mbit", queue_ms=2_000, pause_s=150)),
    "loss": Condition(lose_packets, {"lossy": True}),
    "starved": Condition(starve),
    "far": Condition(lambda system, _: None, {"delay_s": 0.02}),
    "outage": Condition(stop_replicas),
    "evaluation": Condition(pause("evaluate")),
    "compilation": Condition(pause("compile_kernels")),
    "download": Condition(pause("download")),
    "long-save": Condition(pause("save_slowly")),
    "sleep": Condition(pause("sleep"), restarts_max=1),
}


def false_alarms(system, condition, seconds):
    """Returns the restarts of the gang, and its steps."""
    system.start()
    began = time.time()
    condition.begin(system, seconds)
    time.sleep(seconds)
    system.network.check_processes()
    return [sum(it.rank == 0 for it in system.events(what, began)) for what in ("start", "step")]
