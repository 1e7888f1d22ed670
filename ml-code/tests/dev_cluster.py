"""A cluster of real processes. RAFTGRID_BIN names the folder with the programs."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

BIN = os.environ.get("RAFTGRID_BIN", "")
SOURCES = Path(__file__).parents[1] / "src"
COMMAND_TIMEOUT_S = 900
"""Ends a test that hangs."""


class DevCluster:
    """Three replicas and some workers. Their tasks use the interpreter of the tests."""

    def __init__(self, folder):
        self.folder = folder
        self.environ = {
            **os.environ,
            "PYTHONPATH": str(SOURCES),
            "PATH": f"{BIN}:{os.environ['PATH']}",
        }

    def command(self, *args):
        """Returns the command line of gridctl for this cluster."""
        return [f"{BIN}/gridctl", "--dir", str(self.folder), *map(str, args)]

    def run(self, *args, check=True):
        """Runs gridctl to its end."""
        done = subprocess.run(
            self.command(*args),
            env=self.environ,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
        )
        assert not check or done.returncode == 0, f"{args}: {done.stdout}{done.stderr}"
        return done

    def up(self, workers, slots):
        """Starts the processes."""
        size = ["--workers", workers, "--slots", slots]
        self.run("dev", "up", "--detach", *size, "--python", sys.executable)

    def json(self, *args, check=True):
        """Runs gridctl, and returns its output as JSON."""
        return json.loads(self.run("-o", "json", *args, check=check).stdout)

    def endpoints(self):
        """Returns the client addresses of the replicas, separated by commas."""
        return ",".join(self.json("dev", "status")["endpoints"])

    def leader(self):
        """Returns the name of the leader. It waits for the end of an election."""
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        while not (leader := self.json("dev", "status")["leader"]):
            assert time.monotonic() < deadline, "no replica becomes the leader"
        return leader["name"]


def wait_until(look):
    deadline = time.monotonic() + COMMAND_TIMEOUT_S
    while not look():
        assert time.monotonic() < deadline
        time.sleep(0.05)
