"""Trainers that offer a gradient through a slice port of their own, on real processes."""

import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from dev_cluster import DevCluster, wait_until

pytestmark = pytest.mark.processes

TRAINER = """
import os, sys, threading, numpy as np, raftgrid
from raftgrid._client.control_plane import client_from_environment
from raftgrid._common.services import Service
from raftgrid._generated import ml_pb2

job = raftgrid.init()
job.init_model({"w": np.zeros(4, "f4")})
for step in job.rounds():
    if step.shard == 0:
        step.push(step.load())
        continue
    gradient = ml_pb2.GradientChunk(
        job_id=job.job_id, task_id=job.task_id, shard=1, weight=1,
        lease_epoch=int(os.environ["RAFTGRID_LEASE_EPOCH"]), blake3=job.job_id.encode().ljust(32),
    )
    holder = ml_pb2.SlicePort(address=sys.argv[1], certificate=open(sys.argv[2]).read())
    offer = ml_pb2.OfferGradientRequest(gradient=gradient, holder=holder)
    send = lambda call, left_s: call(offer, timeout=left_s)
    service = Service(ml_pb2, "MLWorkerService")
    ack = client_from_environment().stream(service, "OfferGradient", send, 300)
    print("answer:", ack.reason.partition("can't reach")[2].replace(sys.argv[1], "it"), flush=True)
    threading.Event().wait()
"""


def manifest(field):
    """Returns a SliceResponse for one tensor of float32, with this encoded field."""
    body = b"\x0a\x02\x08\x02" + b"\x12\x04\0\0\0\0" + field
    return b"\x12" + bytes([len(body)]) + body


class Port:
    """Its answers depend on the job's name, which is the digest of the offer."""

    def __init__(self, certificates):
        self.released = threading.Event()
        self.waiting = set()
        self._probed = set()
        self.server = grpc.server(ThreadPoolExecutor(16))
        methods = {"GetSlice": grpc.unary_unary_rpc_method_handler(self._answer)}
        service = grpc.method_handlers_generic_handler("raftgrid.v1.SliceService", methods)
        self.server.add_generic_rpc_handlers([service])
        pair = [(certificates / name).read_bytes() for name in ("node-1-key.pem", "node-1.pem")]
        number = self.server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
        self.address = f"127.0.0.1:{number}"
        self.server.start()

    def _answer(self, request, context):
        is_probe = request not in self._probed
        self._probed.add(request)
        if b"size" in request:
            return manifest(b"\x20" + b"\xff" * 9 + b"\x01")
        if b"norm" in request:
            return manifest(b"\x19" + struct.pack("<d", 1e300))
        if not is_probe:
            self.waiting.add(request)
            self.released.wait()
        return manifest(b"")


class Attacks:
    def __init__(self, grid, folder):
        self.grid = grid
        self.script = folder / "code/train.py"
        self.script.parent.mkdir()
        self.script.write_text(TRAINER)
        self._certificates = folder / "certificates"
        names = ["--nodes", 1, "--cluster-name", "slices", "--hosts", "127.0.0.1"]
        DevCluster(self._certificates).run("cluster", "certs", *names)
        self.port = Port(self._certificates)

    def offer(self, name, address):
        sizes = ["--shards", 2, "--trainers", 1, "--rounds", 1]
        arguments = [address, self._certificates / "ca.pem"]
        self.grid.run("train", self.script, "--name", name, *sizes, "--", *arguments)

    def answer(self, name):
        wait_until(lambda: "answer:" in self.grid.run("job", "logs", name).stdout)
        return self.grid.run("job", "logs", name).stdout.partition("answer:")[2].strip()

    def wait_for_withdrawal(self, name):
        words = ["-o", "json", "job", "audit", name, "--contributions"]
        wait_until(lambda: "withdrawn" in self.grid.run(*words, check=False).stdout.lower())


@pytest.fixture
def attacks(cluster, tmp_path):
    made = Attacks(cluster(workers=1, slots=4), tmp_path)
    yield made
    made.port.released.set()
    made.port.server.stop(None)


def test_a_gradient_with_an_invalid_manifest_is_withdrawn(attacks):
    for name in ("size", "norm"):
        attacks.offer(name, attacks.port.address)
        attacks.wait_for_withdrawal(name)
    assert not any("panicked" in log.read_text() for log in attacks.grid.folder.glob("*/*.log"))


def test_silent_ports_take_no_thread_from_another_job(attacks):
    for number in range(3):
        attacks.offer(f"silent-{number}", attacks.port.address)
    wait_until(lambda: len(attacks.port.waiting) == 3)
    attacks.script.write_text(TRAINER.replace("zeros(4,", "zeros(100_000,"))
    sizes = ["--shards", 1, "--trainers", 1, "--rounds", 3]
    attacks.grid.run("train", attacks.script, "--name", "honest", *sizes, "--watch")


def test_an_offer_does_not_tell_an_open_port_from_a_closed_one(attacks):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        attacks.offer("closed", f"127.0.0.1:{closed.getsockname()[1]}")
        attacks.offer("open", attacks.grid.endpoints().split(",")[0])
        assert attacks.answer("closed") == attacks.answer("open") == "it"
