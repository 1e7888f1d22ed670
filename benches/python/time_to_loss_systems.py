"""Starts the systems that `time-to-loss.py` compares.

A system lists the machines of its trainers in `machines`. `replace` restarts a killed machine.
"""

import sys
from pathlib import Path

from network import DEVICE
from network_cluster import CLIENT, NetworkCluster
from time_to_loss_trainers.toy import SHARDS

TRAINERS = Path(__file__).resolve().parent / "time_to_loss_trainers"
PORT = 29510
JOB = "time-to-loss"
WITH_HOST_NAME = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"']
"""torchrun and torchft tell others their host name, so it must be the machine's address."""


class Raftgrid:
    def __init__(self, network, settings, programs, folder, is_elastic):
        cluster = NetworkCluster(network, programs, folder, SHARDS, "lan")
        flags = ["--name", JOB, "--shards", SHARDS, *(["--elastic"] if is_elastic else [])]
        cluster.gridctl("train", TRAINERS / "with_raftgrid.py", *flags, "--", settings)
        # This process fails if the job does.
        network.start(CLIENT, cluster.gridctl_command("job", "wait", JOB), name="job")
        self.machines = cluster.workers
        self._cluster = cluster

    def replace(self, machine):
        self._cluster.start_worker(machine, node=f"new-{machine}")


class Peer:
    """Its first machine also has the rendezvous, and must not be killed."""

    def __init__(self, network, settings):
        self.machines = [f"trainer-{shard}" for shard in range(SHARDS)]
        addresses = [network.add(machine) for machine in self.machines]
        self._rendezvous = f"{addresses[0]}:{PORT}"
        self._network = network
        self._settings = settings
        for machine in self.machines:
            self.replace(machine)

    def _start_python(self, machine, arguments, **environment):
        address = self._network.addresses[machine]
        command = [*WITH_HOST_NAME, address, sys.executable, *arguments, self._settings]
        self._network.start(machine, command, GLOO_SOCKET_IFNAME=DEVICE, **environment)


class Ddp(Peer):
    def replace(self, machine):
        torchrun = f"-m torch.distributed.run --nnodes {SHARDS} --max-restarts 10"
        torchrun += f" --rdzv-backend c10d --rdzv-endpoint {self._rendezvous} --rdzv-id {JOB}"
        arguments = [*torchrun.split(), TRAINERS / "with_ddp.py"]
        # In a shared store, gloo would find the addresses from before a restart.
        self._start_python(machine, arguments, TORCH_DISABLE_SHARE_RDZV_TCP_STORE="1")


class Torchft(Peer):
    def __init__(self, network, settings):
        super().__init__(network, settings)
        lighthouse = Path(sys.executable).with_name("torchft_lighthouse")
        flags = ["--min_replicas", SHARDS - 1, "--bind", self._rendezvous]
        network.start(self.machines[0], [lighthouse, *flags], name="lighthouse")

    def replace(self, machine):
        self._start_python(
            machine,
            [TRAINERS / "with_torchft.py"],
            SHARD=str(self.machines.index(machine)),
            TORCHFT_LIGHTHOUSE=f"http://{self._rendezvous}",
        )
