"""Reads the processor time of another process, and of each of its threads."""

import contextlib
import os
from pathlib import Path
from typing import NamedTuple


class ProcessorTime(NamedTuple):
    """Seconds in user mode and in the kernel."""

    total_s: float
    """It includes threads that have ended."""
    threads_s: dict[str, float]
    """By thread id."""

    @classmethod
    def of(cls, pid):
        threads_s = {}
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):  # it has ended
                threads_s[thread.name] = _seconds(thread / "stat")
        return cls(_seconds(Path(f"/proc/{pid}/stat")), threads_s)

    def since(self, earlier):
        threads_s = {
            thread: seconds - earlier.threads_s.get(thread, 0.0)
            for thread, seconds in self.threads_s.items()
        }
        return ProcessorTime(self.total_s - earlier.total_s, threads_s)


def _seconds(stat):
    """See proc_pid_stat(5). The name of the program can contain spaces."""
    after_name = stat.read_text(encoding="utf-8").rpartition(")")[2].split()
    user_ticks = int(after_name[11])
    kernel_ticks = int(after_name[12])
    return (user_ticks + kernel_ticks) / os.sysconf("SC_CLK_TCK")
