"""Inputs of each recursive kind, just within the limits of their parsers and far beyond them."""

import base64
import json
import urllib.request
from contextlib import suppress

import grpc
import pytest

from raftgrid._generated import task_pb2

pytestmark = pytest.mark.processes

DEPTHS = [30, 48, 62, 98, 126, 1_000, 20_000]


def field(number, content):
    size = len(content)
    length = b""
    while size > 127:
        length += bytes([size & 127 | 128])
        size >>= 7
    return bytes([number << 3 | 2]) + length + bytes([size]) + content


def transaction(depth):
    """A TxnRequest of etcd, with one more in its `success`."""
    request = b""
    for _ in range(depth):
        request = field(2, field(4, request))
    return request


def texts(depth):
    return ["[" * depth + "]" * depth, '{"a":' * depth + "1" + "}" * depth]


def grpc_calls(depth):
    yield "/etcdserverpb.KV/Txn", transaction(depth), ()
    # Unknown fields of protobuf's old kind "group" nest too.
    yield "/raftgrid.v1.TaskService/GetTask", b"\x7b" * depth + b"\x7c" * depth, ()
    for text in texts(depth):
        for kind in "command", "python":
            task = task_pb2.SubmitTaskRequest(task_type=kind, task_data=text.encode())
            yield "/raftgrid.v1.TaskService/SubmitTask", task.SerializeToString(), ()
        part = base64.urlsafe_b64encode(text[:5_000].encode()).decode().rstrip("=")
        yield "/raftgrid.v1.AuthService/Whoami", b"", [("authorization", f"Bearer {part}.{part}.a")]


def http_calls(depth):
    nested = '{"success":[{"request_txn":' * depth + "{}" + "}]}" * depth
    yield "/v3/kv/txn", nested
    for text in texts(depth):
        yield "/v3/kv/put", text
        yield "/v1/JobService/Submit", f'{{"spec":{text}}}'
        train = {"script": "train.py", "config_json": text}
        spec = {"name": "nested", "type": "train", "train": train}
        yield "/v1/JobService/Submit", json.dumps({"spec": spec})


def test_no_nested_input_ends_a_replica(cluster, tmp_path):
    import raftgrid

    grid = cluster(workers=1)
    endpoints = grid.endpoints()
    pids = running(grid)
    address = grid.json("status")["dashboard"].rstrip("/")
    with grpc.insecure_channel(endpoints.split(",")[0]) as channel:
        assert channel.unary_unary("/etcdserverpb.KV/Txn")(transaction(2))
        for depth in DEPTHS:
            for path, request, metadata in grpc_calls(depth):
                with suppress(grpc.RpcError):
                    channel.unary_unary(path)(request, metadata=metadata)
            for path, body in http_calls(depth):
                headers = {"Content-Type": "application/json"}
                with suppress(OSError):
                    urllib.request.urlopen(
                        urllib.request.Request(address + path, body.encode(), headers)
                    )

    key = ".".join("a" * 70)
    job = tmp_path / "job/nested.toml"
    job.parent.mkdir()
    job.write_text('name = "n"\n[train.config]\nx = ' + f"{{ {key} = " * 24 + "1" + "}" * 24)
    with raftgrid.Client(endpoints=endpoints) as client, pytest.raises(Exception, match="levels"):
        client.submit(job)
    assert running(grid) == pids


def running(grid):
    return [node["pid"] for node in grid.json("dev", "status")["nodes"]]
