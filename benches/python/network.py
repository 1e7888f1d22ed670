"""A network of machines on one host. Needs root and iproute2.

Each machine is a network namespace with one link to a switch. The switch is a bridge in another
namespace, and its ports have the names of the machines.
"""

import ctypes
import fcntl
import os
import random
import re
import select
import signal
import struct
import subprocess
import threading
import time
from collections import deque
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

DEVICE = "uplink"
"""A machine's end of its link."""
SWITCH = "switch"
LARGE_MTU = 65_000
"""With packets of this size, the relay carries 1 Gbit/s."""
BURST_S = 0.01
"""A token bucket holds the bytes of this time, so a late timer costs no throughput."""
BURST_BYTES_MIN = 16_384
RELAY_NICENESS = -10
"""A busy machine must not add to the delay of a link."""
RELAY_STOP_S = 0.1
LOG_TAIL_BYTES = 2_000
TUNSETIFF = 0x400454CA
IFF_TAP = 0x2
IFF_NO_PI = 0x1000
CLONE_NEWNET = 0x40000000
"""From linux/if_tun.h and linux/sched.h."""


class LinkBytes(NamedTuple):
    """What a machine has sent and received, with the headers of packets."""

    sent: int
    received: int


class ProcessFailed(Exception):
    pass


class Network:
    """Runs inside a `with` statement. Its end removes the machines and kills their processes, also
    after SIGTERM. The output of the processes goes into the folder `logs`."""

    def __init__(self, logs, mtu=1500):
        self.addresses = {}
        self.loss = 0.0
        """Share of the packets that lossy links drop, in each direction."""
        self.dropped = 0
        self._logs = Path(logs)
        self._mtu = mtu
        self._processes = {}
        self._cleanup = ExitStack()

    def __enter__(self):
        self._logs.mkdir(parents=True, exist_ok=True)
        with ExitStack() as self._cleanup:
            handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
            self._cleanup.callback(signal.signal, signal.SIGTERM, handler)
            self._add_namespace(SWITCH)
            _ip(SWITCH, "link add name br0 up type bridge")
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *_):
        self._cleanup.close()

    def add(self, machine, lossy=False, delay_s=0.0):
        """Adds a machine with an unlimited link, and returns its address.

        A lossy or delayed link passes through a relay in this process, because not every kernel has
        netem. Unlike a proxy, the relay leaves TCP's windows as they are. `delay_s` applies to each
        direction.
        """
        self._add_namespace(machine)
        if lossy or delay_s:
            self._start_relay(
                self._add_tap(SWITCH, machine), self._add_tap(machine, DEVICE), delay_s
            )
        else:
            _ip(
                SWITCH,
                f"link add name {machine} type veth peer name {DEVICE} netns {_namespace(machine)}",
            )
        self.addresses[machine] = f"10.77.0.{len(self.addresses) + 1}"
        _ip(SWITCH, f"link set dev {machine} mtu {self._mtu} master br0 up")
        _ip(machine, f"address add {self.addresses[machine]}/24 dev {DEVICE}")
        _ip(machine, f"link set dev {DEVICE} mtu {self._mtu} up")
        return self.addresses[machine]

    def limit(self, machines, rate, queue_ms=50):
        """Limits links in both directions. They drop packets that would wait longer than
        `queue_ms`."""
        burst = max(BURST_BYTES_MIN, 2 * self._mtu, int(bits_per_second(rate) / 8 * BURST_S))
        bucket = f"root tbf rate {rate} burst {burst} latency {queue_ms}ms"
        for machine in machines:
            _run(f"tc -n {_namespace(machine)} qdisc replace dev {DEVICE} {bucket}")
            _run(f"tc -n {_namespace(SWITCH)} qdisc replace dev {machine} {bucket}")

    def set_plugged(self, machine, is_plugged):
        """The switch drops all packets of a machine that isn't plugged in."""
        _ip(SWITCH, f"link set dev {machine} {'master br0' if is_plugged else 'nomaster'}")

    def link_bytes(self):
        """Returns the `LinkBytes` of each machine, as the switch counts them."""
        with _inside(SWITCH):
            lines = Path("/proc/thread-self/net/dev").read_text(encoding="ascii").splitlines()
        ports = {
            name: counters for name, *counters in (line.replace(":", " ").split() for line in lines)
        }
        return {
            machine: LinkBytes(int(ports[machine][0]), int(ports[machine][8]))
            for machine in self.addresses
        }

    def tcp_setting(self, machine, name):
        """Returns the sysctl `net.ipv4.tcp_NAME` of a machine."""
        with _inside(machine):
            return Path(f"/proc/sys/net/ipv4/tcp_{name}").read_text(encoding="ascii").strip()

    def set_tcp_setting(self, machine, name, value):
        with _inside(machine):
            Path(f"/proc/sys/net/ipv4/tcp_{name}").write_text(value, encoding="ascii")

    def command(self, machine, command):
        """Returns the words that run a command on a machine."""
        return _on(machine, command)

    def pids(self, machine):
        return _pids(machine)

    def output(self, machine, command):
        """Runs a command to its end, and returns its standard output."""
        return subprocess.run(_on(machine, command), check=True, stdout=subprocess.PIPE).stdout

    def start(self, machine, command, name=None, **environment):
        """Starts a command, and returns its process. Its log is NAME.log, by default
        MACHINE.log."""
        path = self._logs / f"{name or machine}.log"
        with open(path, "wb") as log:
            process = subprocess.Popen(
                _on(machine, command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | environment,
            )
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        self._processes[process] = path
        return process

    def kill(self, machine):
        """Kills all processes of a machine. `check_processes` then ignores them."""
        killed = _kill_processes(machine)
        self._processes = {it: log for it, log in self._processes.items() if it.pid not in killed}

    def check_processes(self):
        """Raises ProcessFailed if a process of `start` has ended with an error."""
        for process, log in self._processes.items():
            if process.poll():
                tail = log.read_bytes()[-LOG_TAIL_BYTES:].decode(errors="replace")
                raise ProcessFailed(
                    f"{log.stem} ended with status {process.returncode}; {log} ends with:\n{tail}"
                )

    def _add_namespace(self, machine):
        self._cleanup.callback(_remove_namespace, machine)
        _run(f"ip netns add {_namespace(machine)}")
        _ip(machine, "link set dev lo up")

    def _add_tap(self, machine, device):
        with _inside(machine):
            tap = os.open("/dev/net/tun", os.O_RDWR)
            self._cleanup.callback(os.close, tap)
            fcntl.ioctl(
                tap, TUNSETIFF, struct.pack("16sH22x", device.encode(), IFF_TAP | IFF_NO_PI)
            )
        return tap

    def _start_relay(self, one, other, delay_s):
        stop = threading.Event()
        thread = threading.Thread(
            target=self._relay, args=({one: other, other: one}, delay_s, stop), daemon=True
        )
        thread.start()
        self._cleanup.callback(thread.join)
        self._cleanup.callback(stop.set)

    def _relay(self, other_end, delay_s, stop):
        with suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), RELAY_NICENESS)
        in_flight = deque()  # at most the packets of `delay_s`, as (due time, tap, packet)
        while not stop.is_set():
            wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else RELAY_STOP_S
            for tap in select.select(list(other_end), [], [], wait_s)[0]:
                packet = os.read(tap, 1 << 16)
                if random.random() < self.loss:
                    self.dropped += 1
                else:
                    in_flight.append((time.monotonic() + delay_s, other_end[tap], packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, tap, packet = in_flight.popleft()
                with suppress(OSError):  # the other end isn't up yet
                    os.write(tap, packet)


def bits_per_second(rate):
    """Parses a rate as tc writes it."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([kmg])bit", rate)
    if not found:
        raise ValueError(f"invalid rate {rate!r} (examples: 100mbit, 1gbit)")
    return float(found[1]) * {"k": 1e3, "m": 1e6, "g": 1e9}[found[2]]


def _namespace(machine):
    return f"rg{os.getpid()}-{machine}"


def _namespace_file(machine):
    return Path("/var/run/netns", _namespace(machine))


def _run(command):
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout


def _ip(machine, command):
    _run(f"ip -n {_namespace(machine)} {command}")


def _on(machine, command):
    return ["ip", "netns", "exec", _namespace(machine), *map(str, command)]


def _remove_namespace(machine):
    if not _namespace_file(machine).exists():
        return
    # Tasks can outlive a killed worker.
    _kill_processes(machine)
    _run(f"ip netns delete {_namespace(machine)}")


def _pids(machine):
    return set(map(int, _run(f"ip netns pids {_namespace(machine)}").split())) - {os.getpid()}


def _kill_processes(machine):
    """Returns their ids."""
    pids = _pids(machine)
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return pids


@contextmanager
def _inside(machine):
    """Moves this thread into the namespace of a machine."""
    with (
        open("/proc/thread-self/ns/net", "rb") as home,
        open(_namespace_file(machine), "rb") as target,
    ):
        try:
            _enter_namespace(target)
            yield
        finally:
            _enter_namespace(home)


def _enter_namespace(file):
    # os.setns needs Python 3.12.
    if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), f"failed to enter the network namespace {file.name}")
