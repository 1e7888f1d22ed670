"""A request that ends each server that reads it."""

import subprocess

import pytest

from raftgrid._client.control_plane import Client
from raftgrid._common.services import Service
from raftgrid._generated import kv_pb2
from raftgrid.errors import Unavailable

pytestmark = pytest.mark.processes

SERVER = """
import os, grpc
from concurrent.futures import ThreadPoolExecutor

crash = {"Get": grpc.unary_unary_rpc_method_handler(lambda *_: os._exit(1))}
handler = grpc.method_handlers_generic_handler("raftgrid.v1.KvService", crash)
server = grpc.server(ThreadPoolExecutor(1), [handler])
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(port, flush=True)
server.wait_for_termination()
"""


def test_a_request_that_has_ended_two_replicas_goes_to_no_third(spawn):
    servers = [spawn("-c", SERVER, stdout=subprocess.PIPE, text=True) for _ in range(4)]
    cluster = Client([f"127.0.0.1:{int(it.stdout.readline())}" for it in servers])
    with pytest.raises(Unavailable):
        cluster.call(Service(kv_pb2, "KvService"), "Get", kv_pb2.GetRequest(key="a"), timeout_s=3)
    assert [it.poll() for it in servers[2:]] == [None, None]
    assert servers[0].wait() == 1
