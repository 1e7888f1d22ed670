"""Drives lighthouses with torchft's real client."""

import contextlib
import functools
import importlib.util
import json
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

TIMEOUT = timedelta(seconds=60)
"""torchft's default for connections and quorums."""
HEARTBEAT_INTERVAL = timedelta(milliseconds=100)
"""torchft's default."""


@functools.cache
def load_torchft():
    """Returns the compiled part of torchft, which needs no torch, or None if it isn't installed."""
    package = importlib.util.find_spec("torchft")
    folders = package.submodule_search_locations if package else []
    for library in (path for folder in folders for path in Path(folder).glob("_torchft*.so")):
        spec = importlib.util.spec_from_file_location("torchft._torchft", library)
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        return module
    return None


@contextlib.contextmanager
def server(command):
    """Runs a program that prints TORCHFT_LIGHTHOUSE=URL. Yields its process, with the field
    `url`."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            process.url = process.stdout.readline().strip().removeprefix("TORCHFT_LIGHTHOUSE=")
            assert process.url.startswith("http://"), f"{command} has not started"
            yield process
        finally:
            process.kill()


class Grid:
    """A dev cluster and its endpoints. `programs` is the folder with gridctl and workerd."""

    def __init__(self, programs, folder):
        self.programs = programs
        self.folder = folder
        self.processes = contextlib.ExitStack()

    def gridctl(self, *args):
        command = [f"{self.programs}/gridctl", "--dir", str(self.folder), *args]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def status(self):
        return json.loads(self.gridctl("-o", "json", "dev", "status"))

    @functools.cached_property
    def command(self):
        return [
            f"{self.programs}/workerd",
            "lighthouse",
            "--endpoints",
            ",".join(self.status()["endpoints"]),
        ]

    def endpoint(self, name, *flags):
        """Starts an endpoint, and returns its URL."""
        command = [*self.command, "--name", name, "--listen", "127.0.0.1:0", *map(str, flags)]
        return self.processes.enter_context(server(command)).url

    def leader(self):
        """Returns the name of the leader."""
        return wait_for("a leader", lambda: self.status().get("leader"))["name"]

    @contextlib.contextmanager
    def without_leader(self):
        """Kills the leader with SIGKILL, and restarts it after the block."""
        name = self.leader()
        self.gridctl("dev", "kill", name)
        yield
        self.gridctl("dev", "restart", name)


def wait_for(what, condition):
    deadline = time.monotonic() + 2 * TIMEOUT.total_seconds()
    while not (value := condition()):
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.02)
    return value


class Call(NamedTuple):
    step: int
    started: float
    ended: float
    number: int
    members: tuple
    """The id and the step of each member."""


class Job:
    """Replicas that ask for one quorum after another, each at its own URL, until the block ends.

    The lighthouse must need all of them. With `allreduce`, each replica waits for the others after
    each quorum, as in training.
    """

    def __init__(self, urls, allreduce):
        self.clients = {
            f"r{rank}": load_torchft().LighthouseClient(url, TIMEOUT)
            for rank, url in enumerate(urls)
        }
        self.calls = {name: [] for name in self.clients}
        self.failures = {}
        """The first error of each replica."""
        self.allreduce = threading.Barrier(len(urls) if allreduce else 1)
        self.lock = threading.Lock()
        self.newest_step = 0
        self.last_step = float("inf")
        self.has_ended = threading.Event()
        self.pool = ThreadPoolExecutor(2 * len(urls))

    def __enter__(self):
        self.trainers = [
            self.pool.submit(self._guarded, self._train, name) for name in self.clients
        ]
        for name in self.clients:
            self.pool.submit(self._guarded, self._send_heartbeats, name)
        return self

    def __exit__(self, *_):
        with self.lock:
            self.last_step = self.newest_step
        for trainer in self.trainers:
            trainer.result()
        self.has_ended.set()
        self.pool.shutdown()

    def steps(self):
        return min(map(len, self.calls.values()))

    def advance(self, steps):
        """Waits for further steps, or for a failure."""
        goal = self.steps() + steps
        wait_for(f"step {goal}", lambda: self.steps() >= goal or self.failures)

    def _guarded(self, loop, name):
        try:
            loop(name)
        except Exception as error:
            self.failures.setdefault(name, error)
            self.allreduce.abort()

    def _may_begin(self, step):
        """All replicas must end with the same step. Otherwise some would wait for the others."""
        with self.lock:
            self.newest_step = max(self.newest_step, step)
            return step <= self.last_step

    def _train(self, name):
        calls = self.calls[name]
        while self._may_begin(step := len(calls)):
            started = time.perf_counter()
            quorum = self.clients[name].quorum(name, TIMEOUT, step=step)
            ended = time.perf_counter()
            members = tuple((member.replica_id, member.step) for member in quorum.participants)
            calls.append(Call(step, started, ended, quorum.quorum_id, members))
            self.allreduce.wait(TIMEOUT.total_seconds())

    def _send_heartbeats(self, name):
        while not self.has_ended.wait(HEARTBEAT_INTERVAL.total_seconds()):
            self.clients[name].heartbeat(name)

    def check(self):
        """Fails unless all calls succeeded, and all replicas got the same quorum in each step."""
        assert not self.failures, self.failures
        for step, calls in enumerate(zip(*self.calls.values())):
            members = tuple(sorted((name, step) for name in self.clients))
            assert {(call.number, call.members) for call in calls} == {
                (calls[0].number, members)
            }, calls
