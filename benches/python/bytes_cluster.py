"""A cluster of `gridctl up` and `gridctl join` on the machines of a `Network`."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from network_cluster import CLIENT, SOURCES

REPLICAS = ["replica-1", "replica-2", "replica-3"]
PEER = "peer"
"""The machine of rclone's server."""
COMMAND_TIMEOUT_S = 900
DELETION_POLL_S = 1
BEGAN = time.monotonic()


class Failure(Exception):
    """A part can't be measured, or has found wrong bytes."""


def say(text):
    print(f"[{time.monotonic() - BEGAN:4.0f} s] {text}", file=sys.stderr, flush=True)


class SecuredCluster:
    """Its processes end with the network. Only `workers` run tasks, and none is a replica."""

    def __init__(self, network, programs, folder):
        self.network = network
        self.folder = folder
        self.workers = []
        self.lost_leases = 0
        """Attempts that no part has asked for."""
        self._gridctl = programs / "gridctl"
        self._rate = None
        for machine in (*REPLICAS, CLIENT, PEER):
            self._add(machine)
        first, *others = REPLICAS
        self._start(first, ["up"], "replicas")
        for replica in others:
            self._start(replica, self._invitation("member"), "replicas")
        self._access = shutil.copy(folder / others[-1] / "raftgrid/access.json", folder)

    def need_workers(self, count):
        """Returns the first `count` workers. Those that are missing join."""
        new = [f"worker-{number + 1}" for number in range(len(self.workers), count)]
        if new:
            for machine in new:
                self._add(machine)
            self.network.limit(new, self._rate)
            line = self._invitation("node", "--uses", len(new))
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda machine: self._start(machine, line, "workers"), new))
            self.workers += new
        return self.workers[:count]

    def limit(self, rate):
        self._rate = rate
        self.network.limit(self.network.addresses, rate)

    def command(self, *args):
        """Returns the words that run gridctl on the client's machine."""
        return self._on(CLIENT, self._gridctl, "--access", self._access, *args)

    def gridctl(self, *args):
        return checked_output(self.command(*args))

    def json(self, *args):
        return json.loads(self.gridctl("-o", "json", *args))

    def term(self):
        return max(it["term"] for it in self.json("cluster", "status") if it.get("term"))

    def wait_for_deletions(self):
        """Keeps the next run from paying for the last one."""
        blobs = [self.folder / replica / "raftgrid/replica/blobs" for replica in REPLICAS]
        sizes = []
        # They never become empty, because the history of keys has a gang's messages for an hour.
        while len(sizes) < 2 or sizes[-1] != sizes[-2]:
            time.sleep(DELETION_POLL_S)
            # du reports an error if a replica deletes a file during the count.
            listed = subprocess.run(["du", "-scb", *blobs], capture_output=True, check=False)
            sizes.append(int(listed.stdout.split()[-2]))

    def keep_logs(self, target):
        for log in self.folder.glob("*/raftgrid/*log"):
            shutil.copy(log, target / f"{log.parents[1].name}-{log.name}")

    def _add(self, machine):
        self.network.add(machine)
        (self.folder / machine / "var-tmp").mkdir(parents=True)

    def _invitation(self, noun, *flags):
        command = self._on(REPLICAS[0], self._gridctl, "-o", "json", noun, "invite", *flags)
        return shlex.split(json.loads(checked_output(command))["line"])[1:]

    def _start(self, machine, words, region):
        flags = ["--address", self.network.addresses[machine], "--name", machine]
        flags += ["--region", region, "--python", sys.executable]
        command = with_own_var_tmp(self.folder / machine, self._gridctl, *words, *flags)
        checked_output(self._on(machine, *command))

    def _on(self, machine, *words):
        return self.network.command(machine, in_home(self.folder / machine, *words))


def in_home(home, *words):
    """Returns the words that run a command as the user of a machine. Variables may precede it."""
    variables = [f"HOME={home}", f"XDG_DATA_HOME={home}", f"XDG_CONFIG_HOME={home}/config"]
    variables += [f"PATH={os.environ['PATH']}", f"PYTHONPATH={SOURCES}", "USER=bench"]
    return ["env", "-i", "-C", home, *variables, *words]


def with_own_var_tmp(home, *words):
    """`ip netns exec` gives each command its own mounts, and a daemon inherits them."""
    return ["sh", "-c", 'mount --bind "$0" /var/tmp && exec "$@"', home / "var-tmp", *words]


def checked_output(command):
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
    )
    if done.returncode != 0:
        raise Failure(f"gridctl ended with status {done.returncode}: {done.stderr.strip()}")
    return done.stdout
