"""A replica with access control over gRPC. It records the token of each call."""

import json
import queue
import subprocess
from concurrent import futures

import fake_artifacts
import fake_keys
import grpc
from servicers import add_servicer

from raftgrid._common.services import Service
from raftgrid._generated import artifact_pb2, kv_pb2


def make_certificate(folder, name):
    """Returns the key and the certificate, which is its own authority."""
    key = folder / "key.pem"
    certificate = folder / "certificate.pem"
    line = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "
        "-days 30 -subj /CN=test"
    ).split()
    line += ["-addext", f"subjectAltName=DNS:{name}", "-keyout", key, "-out", certificate]
    subprocess.run(line, check=True, capture_output=True)
    return key.read_bytes(), certificate.read_bytes()


class _Keys(fake_keys._Service):
    def Get(self, request, context):
        self.replica.read_keys.put(request.key)
        return super().Get(request, context)

    def Watch(self, request, context):
        self.replica.read_keys.put(request.key)
        return super().Watch(request, context)


class Cluster(grpc.ServerInterceptor):
    """The cluster `lab`. With `tls`, a key and a certificate, its port has TLS."""

    def __init__(self, tls=None):
        self.calls = []  # (method, metadata `authorization`)
        self.refusals = []  # functions that end the next calls
        self.read_keys = queue.Queue()
        self.table = fake_keys.Table()
        self.store = fake_artifacts.Store()
        self.server = grpc.server(futures.ThreadPoolExecutor(max_workers=8), interceptors=[self])
        add_servicer(self.server, Service(kv_pb2, "KvService"), _Keys(self))
        artifacts = fake_artifacts.Service(self, self.store)
        add_servicer(self.server, Service(artifact_pb2, "ArtifactService"), artifacts)
        if tls:
            self.port = self.server.add_secure_port(
                "127.0.0.1:0", grpc.ssl_server_credentials([tls])
            )
        else:
            self.port = self.server.add_insecure_port("127.0.0.1:0")
        self.address = f"127.0.0.1:{self.port}"
        self.ca = tls and tls[1].decode()
        self.server.start()

    def access_file(self, path, **fields):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(
            json.dumps({"cluster": "lab", "endpoints": [self.address], "ca": self.ca, **fields})
        )
        return str(path)

    def intercept_service(self, continuation, call):
        self.calls.append(
            (call.method.rpartition("/")[2], dict(call.invocation_metadata).get("authorization"))
        )
        return continuation(call)

    def check(self, context):
        if self.refusals:
            self.refusals.pop(0)(context)

    def lose_answer(self, context):
        pass
