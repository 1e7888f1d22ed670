"""Runs one script on two of three machines, under raftgrid or under torchrun."""

import contextlib
import json
import shlex
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from bytes_cluster import Failure, checked_output, in_home, with_own_var_tmp
from network import DEVICE, Network

sys.path.append(str(Path(__file__).resolve().parents[2] / "ml-code/tests"))
from fake_nvml import FakeNvml, card

MACHINES = ["m1", "m2", "m3"]
SCRIPT = Path(__file__).resolve().parent / "recovery_job/train.py"
POLL_S = 0.05
START_PATIENCE_S = 300


class Script(NamedTuple):
    megabytes: int = 8
    every: int = 20
    step_seconds: float = 0.25


class Event(NamedTuple):
    at: float
    what: str
    step: int
    rank: int
    machine: str
    pid: int


class System:
    """What both systems have: the machines, and the events of the script."""

    def __init__(self, network, folder, programs, script):
        self.network = network
        self.folder = folder
        self.script = script
        self._programs = programs
        self._events = []
        self._read_bytes = 0
        (folder / "events").touch()

    def script_words(self):
        flags = [f"--{name.replace('_', '-')}={it}" for name, it in self.script._asdict().items()]
        return [SCRIPT, "--notes", self.folder, *flags]

    def events(self, what, after=0.0):
        with open(self.folder / "events", "rb") as file:
            file.seek(self._read_bytes)
            lines = [line for line in file if line.endswith(b"\n")]
        self._read_bytes += sum(map(len, lines))
        for at, name, step, rank, machine, pid in (line.decode().split() for line in lines):
            self._events.append(Event(float(at), name, int(step), int(rank), machine, int(pid)))
        return [it for it in self._events if it.what == what and it.at > after]

    def newest_step(self, rank):
        return [it for it in self.events("step") if it.rank == rank][-1]

    def power_off(self, machine):
        """The others get no answer from it, and no reset of a connection."""
        self.network.set_plugged(machine, False)
        self.network.kill(machine)

    def power_on(self, machine):
        self.network.set_plugged(machine, True)


class Raftgrid(System):
    """Each machine is a replica and a worker, as `gridctl up` and `gridctl join` make them."""

    name = "raftgrid"

    def start(self, has_gpus=False):
        self.drivers = {}
        for machine in MACHINES:
            (self.folder / machine / "var-tmp").mkdir(parents=True)
            if has_gpus:
                self.drivers[machine] = FakeNvml(self.folder / machine / "nvml", card(machine))
            words = ["up"] if machine == MACHINES[0] else self._invitation()
            flags = ["--address", self.network.addresses[machine], "--name", machine]
            self._boot(machine, *words, *flags, "--python", sys.executable)
        launch = ["torchrun", "--detach", "--name=job", "--nnodes=2", "--checkpoints=out"]
        self.gridctl(MACHINES[0], *launch, *self.script_words())
        require("the first step", lambda: self.events("step"), START_PATIENCE_S)

    def gridctl(self, machine, *words):
        return json.loads(checked_output(self._on(machine, self._gridctl(), "-o", "json", *words)))

    def describe(self):
        return self.gridctl(MACHINES[0], "job", "describe", "job")

    def lead_from(self, machine):
        # It fails if that replica leads already.
        with contextlib.suppress(Failure):
            self.gridctl(machine, "cluster", "move-leader", MACHINES.index(machine) + 1)

    def break_gpu(self, machine):
        self.drivers[machine].set(card(machine, ecc_errors=1))

    def power_on(self, machine):
        super().power_on(machine)
        self._boot(machine, "up")

    def _gridctl(self):
        return self._programs / "gridctl"

    def _invitation(self):
        return shlex.split(self.gridctl(MACHINES[0], "member", "invite")["line"])[1:]

    def _boot(self, machine, *words):
        driver = self.drivers[machine].variables if machine in self.drivers else {}
        variables = [f"{name}={value}" for name, value in driver.items()]
        command = with_own_var_tmp(self.folder / machine, self._gridctl(), *words)
        checked_output(self._on(machine, "OMP_NUM_THREADS=1", *variables, *command))

    def _on(self, machine, *words):
        return self.network.command(machine, in_home(self.folder / machine, *words))


class Torchrun(System):
    """It has a shared disk. Its rendezvous is on a fourth machine that never fails."""

    name = "torchrun"
    flags = ()

    def start(self, has_gpus=False):
        self._host = self.network.add("rendezvous")
        store = f"d.TCPStore('{self._host}', 29400, is_master=True, wait_for_workers=False)"
        code = f"import time, torch.distributed as d; store = {store}; time.sleep(1e6)"
        self.network.start("rendezvous", [sys.executable, "-c", code])
        for machine in MACHINES[:2]:
            self._start_agent(machine)
        require("the first step", lambda: self.events("step"), START_PATIENCE_S)
        self._add_spare(MACHINES[2])

    def lead_from(self, machine):
        """Its rendezvous can't move."""

    def break_gpu(self, machine):
        """It doesn't ask the driver."""

    def power_on(self, machine):
        super().power_on(machine)
        self._add_spare(machine)

    def _add_spare(self, machine):
        self._start_agent(machine)

    def _start_agent(self, machine):
        launch = [sys.executable, "-m", "torch.distributed.run", "--nnodes=2", *self.flags]
        launch += ["--max-restarts=100", "--local-addr", self.network.addresses[machine]]
        launch += ["--rdzv-backend=c10d", f"--rdzv-endpoint={self._host}:29400", "--rdzv-id=job"]
        self.network.start(
            machine,
            [*launch, *self.script_words(), "--out", self.folder / "shared"],
            MACHINE=machine,
            LOGLEVEL="INFO",
            OMP_NUM_THREADS="1",
            GLOO_SOCKET_IFNAME=DEVICE,
            # With one store for all attempts, a restart reads the addresses of the attempt before.
            TORCH_DISABLE_SHARE_RDZV_TCP_STORE="1",
        )


class TunedTorchrun(Torchrun):
    """It has short timers. The agent of its idle machine starts at the very moment of a power loss,
    because one that waits makes the others restart each other after a crash."""

    name = "tuned torchrun"
    flags = ("--rdzv-conf=keep_alive_interval=1,keep_alive_max_attempt=3,last_call_timeout=1",)

    def power_off(self, machine):
        super().power_off(machine)
        self._start_agent(self._spare)

    def _add_spare(self, machine):
        self._spare = machine


@contextlib.contextmanager
def on_new_machines(kind, args, script=Script(), **link):  # noqa: B008
    """Returns a system that hasn't started. `link` is for `Network.add`."""
    args.folder.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(dir=args.folder.resolve(), delete=not args.keep) as folder,
        Network(folder) as network,
    ):
        for machine in MACHINES:
            network.add(machine, **link)
        yield kind(network, Path(folder), args.bin.resolve(), script)


def wait_for(condition, patience_s):
    """Returns the first value of the condition that is true, or `None` after the patience."""
    deadline = time.monotonic() + patience_s
    while not (value := condition()):
        if time.monotonic() > deadline:
            return None
        time.sleep(POLL_S)
    return value


def require(what, condition, patience_s):
    if not (value := wait_for(condition, patience_s)):
        raise Failure(f"{what} didn't come in {patience_s:g} s; --keep keeps the logs")
    return value
