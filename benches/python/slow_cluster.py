"""A cluster with one link for each worker. Needs root and iproute2.

Three replicas share a network namespace. Each worker has another one, and a point-to-point link to
that of the replicas.
"""

import fcntl
import json
import os
import random
import select
import struct
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

SOURCES = Path(__file__).resolve().parents[2] / "ml-code" / "src"
HOST = "10.77.0.1"
REPLICAS = (1, 2, 3)
ENDPOINTS = ",".join(f"{HOST}:{40050 + replica}" for replica in REPLICAS)
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
"""From linux/if_tun.h."""
QUEUE_MS = 400
"""A packet that would wait longer is dropped."""


def run(command):
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout


class SlowCluster:
    """Runs inside a `with` statement. The links have no limit until `throttle` is called.

    lossy: packets pass through this process, which drops the share `loss` of them in each direction.
        Not every kernel can do that itself.
    """

    def __init__(self, programs, folder, workers, preset="wan", lossy=False):
        self.workers = [f"worker-{number + 1}" for number in range(workers)]
        self.loss = 0.0
        self.dropped = 0
        self._programs, self._folder, self._preset, self._lossy = Path(programs), Path(folder), preset, lossy
        self._tag = f"rg{os.getpid():x}"
        self._other_end = {}
        self._cleanup = ExitStack()

    def __enter__(self):
        with ExitStack() as self._cleanup:
            self._add_namespace("replicas")
            run(f"ip -n {self._tag}-replicas addr add {HOST}/32 dev lo")
            for number, worker in enumerate(self.workers):
                self._add_link(worker, f"10.77.{number + 1}")
            if self._lossy:
                self._start_relay()
            self._start_programs()
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *_):
        self._cleanup.close()

    def throttle(self, rate):
        """Limits each link in both directions. `rate` is written as for tc, for example 10mbit."""
        shape = f"root tbf rate {rate} burst 16384 latency {QUEUE_MS}ms"
        for worker in self.workers:
            run(f"tc -n {self._tag}-{worker} qdisc replace dev uplink {shape}")
            run(f"tc -n {self._tag}-replicas qdisc replace dev {worker} {shape}")

    def link_bytes(self, worker):
        """Returns the bytes that a worker has sent and received, with the headers of packets."""
        counters = json.loads(run(f"ip -n {self._tag}-{worker} -s -j link show uplink"))[0]["stats64"]
        return counters["tx"]["bytes"], counters["rx"]["bytes"]

    def gridctl(self, *args):
        """Runs gridctl beside the replicas, and returns its output as JSON."""
        command = self._command("replicas", "gridctl", "--endpoints", ENDPOINTS, "-o", "json", *args)
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)

    def _command(self, space, program, *args):
        return ["ip", "netns", "exec", f"{self._tag}-{space}", str(self._programs / program), *map(str, args)]

    def _add_namespace(self, space):
        run(f"ip netns add {self._tag}-{space}")
        self._cleanup.callback(run, f"ip netns del {self._tag}-{space}")
        run(f"ip -n {self._tag}-{space} link set lo up")

    def _add_link(self, worker, subnet):
        self._add_namespace(worker)
        near, far = f"{self._tag}-replicas", f"{self._tag}-{worker}"
        if self._lossy:
            one, other = self._add_tunnel(near, worker), self._add_tunnel(far, "uplink")
            self._other_end.update({one: other, other: one})
        else:
            run(f"ip link add {worker} netns {near} type veth peer name uplink netns {far}")
        for space, device, host in ((near, worker, 1), (far, "uplink", 2)):
            run(f"ip -n {space} addr add {subnet}.{host}/24 dev {device}")
            run(f"ip -n {space} link set {device} up")
        run(f"ip -n {far} route add default via {subnet}.1")

    def _add_tunnel(self, space, device):
        tunnel = os.open("/dev/net/tun", os.O_RDWR)
        self._cleanup.callback(os.close, tunnel)
        fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", self._tag.encode(), IFF_TUN | IFF_NO_PI))
        run(f"ip link set {self._tag} netns {space} name {device}")
        return tunnel

    def _start_relay(self):
        stop = threading.Event()

        def relay():
            while not stop.is_set():
                for tunnel in select.select(list(self._other_end), [], [], 0.1)[0]:
                    packet = os.read(tunnel, 65536)
                    if random.random() < self.loss:
                        self.dropped += 1
                        continue
                    with suppress(OSError):  # a link may lose a packet
                        os.write(self._other_end[tunnel], packet)

        thread = threading.Thread(target=relay)
        thread.start()
        self._cleanup.callback(thread.join)
        self._cleanup.callback(stop.set)

    def _start_programs(self):
        peers = ",".join(f"{replica}={HOST}:{40060 + replica}/{HOST}:{40050 + replica}" for replica in REPLICAS)
        for replica in REPLICAS:
            name = f"replica-{replica}"
            flags = f"--insecure --node-id {replica} --peers {peers} --cluster-name links"
            flags += f" --raft-addr {HOST}:{40060 + replica} --client-addr {HOST}:{40050 + replica}"
            self._start("replicas", name, "controld", *flags.split(), "--data-dir", self._folder / name)
        for worker in self.workers:
            flags = f"--node-id {worker} --endpoints {ENDPOINTS} --slots 1".split()
            python = ("--python", sys.executable, "--python-path", SOURCES)
            self._start(worker, worker, "workerd", *flags, *python, "--dir", self._folder / worker)

    def _start(self, space, name, program, *args):
        self._folder.mkdir(parents=True, exist_ok=True)
        command = self._command(space, program, *args, "--preset", self._preset, "--http-addr", "off")
        with open(self._folder / f"{name}.log", "wb") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
