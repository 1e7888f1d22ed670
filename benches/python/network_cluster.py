"""A cluster in which each replica and each worker is a machine of a `Network`."""

import json
import subprocess
import sys
from pathlib import Path

SOURCES = Path(__file__).resolve().parents[2] / "ml-code" / "src"
CLIENT = "client"
"""The machine on which gridctl runs."""
CLIENT_PORT = 40051
RAFT_PORT = 50051


class NetworkCluster:
    """Starts the programs, which end with the network. Links have no limit until `Network.limit`.

    programs: folder with controld, workerd and gridctl.
    folder: gets the data of replicas and workers.
    lossy: the links of workers drop the share `Network.loss` of their packets.
    """

    def __init__(self, network, programs, folder, workers, preset, replicas=3, lossy=False):
        self.replicas = [f"replica-{number + 1}" for number in range(replicas)]
        self.workers = [f"worker-{number + 1}" for number in range(workers)]
        self.pids = {}
        self._network = network
        self._programs = Path(programs)
        self._folder = Path(folder)
        self._preset = preset
        self._folder.mkdir(parents=True, exist_ok=True)

        network.add(CLIENT)
        hosts = [network.add(replica) for replica in self.replicas]
        self.endpoints = ",".join(f"{host}:{CLIENT_PORT}" for host in hosts)
        peers = ",".join(
            f"{number}={host}:{RAFT_PORT}/{host}:{CLIENT_PORT}"
            for number, host in enumerate(hosts, 1)
        )
        for number, (replica, host) in enumerate(zip(self.replicas, hosts), 1):
            flags = f"--insecure --node-id {number} --peers {peers}"
            flags += f" --raft-addr {host}:{RAFT_PORT} --client-addr {host}:{CLIENT_PORT}"
            self._start(replica, "controld", *flags.split(), "--data-dir", self._folder / replica)
        for worker in self.workers:
            network.add(worker, lossy=lossy)
            self.start_worker(worker)

    def start_worker(self, machine, node=None):
        """With a new `node`, the cluster takes it for another machine, with an empty disk."""
        node = node or machine
        flags = f"--node-id {node} --endpoints {self.endpoints} --slots 1".split()
        flags += ["--python", sys.executable, "--python-path", SOURCES]
        self._start(machine, "workerd", *flags, "--dir", self._folder / node)

    def kill_worker(self, machine):
        """Its tasks die with it."""
        self._network.kill(machine)

    def gridctl_command(self, *args):
        return [self._programs / "gridctl", "--endpoints", self.endpoints, *args]

    def gridctl(self, *args):
        """Runs gridctl, and returns its output as JSON."""
        return json.loads(self._network.output(CLIENT, self.gridctl_command("-o", "json", *args)))

    def replica_disk_bytes(self, without=()):
        """Returns the disk space of all replicas together, except that of folders with the given
        names."""
        command = [
            "du",
            "--summarize",
            "--block-size=1",
            *(f"--exclude={name}" for name in without),
        ]
        command += [self._folder / replica for replica in self.replicas]
        # du reports an error if a replica deletes a file during the count.
        lines = subprocess.run(
            command, check=False, capture_output=True, text=True
        ).stdout.splitlines()
        return sum(int(line.split()[0]) for line in lines)

    def _start(self, machine, program, *args):
        command = [self._programs / program, *args, "--preset", self._preset, "--http-addr", "off"]
        self.pids[machine] = self._network.start(machine, command).pid
