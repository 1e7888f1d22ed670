"""What the processes of raftgrid use, and the rows that report it."""

import contextlib
import re
import statistics
import time
from pathlib import Path
from typing import NamedTuple

from processor_time import ProcessorTime

MB = 1_000_000
GB = 1_000 * MB
DAEMONS = ("controld", "workerd")
RESET_PEAK = "5"
"""See proc_pid_clear_refs(5)."""


class Row(NamedTuple):
    measure: str
    result: str
    target: str
    is_met: bool


def medians(runs):
    """Returns the median of each column."""
    return [statistics.median(column) for column in zip(*runs)]


class Counters(NamedTuple):
    processor_s: float = 0.0
    read_bytes: int = 0
    """From files, also if the page cache has them. Those of ended children count."""
    peak_bytes: int = 0


class Meter:
    """Counts from its creation to the last `read`. The scripts of jobs don't count."""

    def __init__(self, cluster):
        self._network = cluster.network
        for _, pid in self._daemons():
            with contextlib.suppress(OSError):  # it has ended
                Path(f"/proc/{pid}/clear_refs").write_text(RESET_PEAK)
        self._now = {}
        self.read()
        self._before = dict(self._now)
        self._links_before = self._links
        self.began = time.monotonic()

    def read(self):
        """A process that has ended keeps the counters of its last reading."""
        for machine, pid in self._daemons():
            with contextlib.suppress(OSError):
                self._now[machine, pid] = _counters(pid)
        self._links = self._network.link_bytes()
        return self

    def processor_s(self, *machines):
        """Of these machines, or of all."""
        return self._growth("processor_s", machines or self._network.addresses)

    def read_bytes(self, machine):
        return self._growth("read_bytes", [machine])

    def peak_bytes(self, *machines):
        return max(it.peak_bytes for (machine, _), it in self._now.items() if machine in machines)

    def sent(self, machine):
        return self._links[machine].sent - self._links_before[machine].sent

    def received(self, machine):
        return self._links[machine].received - self._links_before[machine].received

    def _growth(self, field, machines):
        return sum(
            getattr(now, field) - getattr(self._before.get((machine, pid), Counters()), field)
            for (machine, pid), now in self._now.items()
            if machine in machines
        )

    def _daemons(self):
        found = []
        for machine in self._network.addresses:
            for pid in self._network.pids(machine):
                with contextlib.suppress(OSError):
                    if Path(f"/proc/{pid}/exe").readlink().name.startswith(DAEMONS):
                        found.append((machine, pid))
        return found


def _counters(pid):
    read_bytes = _field(f"/proc/{pid}/io", "rchar")
    peak_bytes = 1024 * _field(f"/proc/{pid}/status", "VmHWM")
    return Counters(ProcessorTime.of(pid).total_s, read_bytes, peak_bytes)


def _field(file, name):
    found = re.search(rf"{name}:\s*(\d+)", Path(file).read_text(encoding="utf-8"))
    if not found:
        raise ProcessLookupError(f"{file} has no {name}")
    return int(found[1])
