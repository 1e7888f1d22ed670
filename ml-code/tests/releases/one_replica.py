"""A replica and a worker on a data directory that may be older than they are."""

import fcntl
import subprocess
import sys

from dev_cluster import BIN, DevCluster, wait_until

CLUSTER_NAME = "fixture"
# A data directory contains the addresses of its members, so they can't be chosen freely.
CLIENT_ADDRESS = "127.0.1.39:21001"
RAFT_ADDRESS = "127.0.1.39:21002"
PEERS = f"1={RAFT_ADDRESS}/{CLIENT_ADDRESS}"
RETENTION_AGE = "3650d"
"""With the default, jobs without results would be deleted when the fixture is 90 days old."""


def _command(program, *args):
    return [f"{BIN}/{program}", *args, "--preset", "local", "--http-addr", "off"]


class OneReplica(DevCluster):
    """At the end of a `with` block, its processes are killed: the data are those of a crash."""

    def __init__(self, folder):
        super().__init__(folder)
        self.data_dir = folder / "controld-1"
        self._processes = []

    def command(self, *args):
        return [f"{BIN}/gridctl", "--endpoints", CLIENT_ADDRESS, *map(str, args)]

    def replica_command(self):
        identity = ["--node-id", "1", "--cluster-name", CLUSTER_NAME, "--data-dir", self.data_dir]
        addresses = ["--client-addr", CLIENT_ADDRESS, "--raft-addr", RAFT_ADDRESS, "--peers", PEERS]
        return _command("controld", *identity, *addresses, "--retention-age", RETENTION_AGE)

    def start(self):
        """Starts both processes, and waits until the replica answers."""
        replica = self._spawn(self.replica_command())
        wait_until(
            lambda: (
                replica.poll() is not None
                or self.run("--timeout=1s", "kv", "ls", check=False).returncode == 0
            )
        )
        assert replica.poll() is None, "controld has ended; see its output"
        own = [
            "--node-id",
            "worker-1",
            "--dir",
            self.folder / "worker-1",
            "--python",
            sys.executable,
        ]
        self._spawn(_command("workerd", *own, "--endpoints", CLIENT_ADDRESS))

    def _spawn(self, words):
        self._processes.append(subprocess.Popen(words, env=self.environ))
        return self._processes[-1]

    def __enter__(self):
        # Tests that run in parallel would have the same addresses.
        self._lock = open(__file__, "rb")
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        return self

    def __exit__(self, *_):
        for process in self._processes:
            process.kill()
            process.wait()
        self._lock.close()
