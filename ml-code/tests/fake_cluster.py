"""A replica with access control over gRPC. It records the token of each call."""

import hashlib
import json
import queue
import subprocess
from concurrent import futures

import fake_artifacts
import fake_keys
import grpc
from servicers import add_servicer

from raftgrid._common.services import Service
from raftgrid._generated import artifact_pb2, auth_pb2, kv_pb2, task_pb2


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
        self.workers = {}  # node ids by the SHA-256 of their tokens
        self.on_join = lambda request, context: None
        self.tasks = []
        self.reports = queue.Queue()
        self.read_keys = queue.Queue()
        self.table = fake_keys.Table()
        self.store = fake_artifacts.Store()
        self.server = grpc.server(futures.ThreadPoolExecutor(max_workers=8), interceptors=[self])
        add_servicer(self.server, Service(kv_pb2, "KvService"), _Keys(self))
        artifacts = fake_artifacts.Service(self, self.store)
        add_servicer(self.server, Service(artifact_pb2, "ArtifactService"), artifacts)
        add_servicer(self.server, Service(auth_pb2, "AuthService"), self)
        add_servicer(self.server, Service(task_pb2, "NodeService"), self)
        add_servicer(self.server, Service(task_pb2, "TaskService"), self)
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

    def _node_id(self, context):
        token = dict(context.invocation_metadata()).get("authorization", "").removeprefix("Bearer ")
        node_id = self.workers.get(hashlib.sha256(token.encode()).digest())
        return node_id or context.abort(grpc.StatusCode.UNAUTHENTICATED, "the token was revoked")

    def Join(self, request, context):
        self.check(context)
        self.workers[request.token_sha256] = request.node_id
        self.on_join(request, context)
        return auth_pb2.JoinResponse()

    def Whoami(self, request, context):
        return auth_pb2.WhoamiResponse(identity={"node_id": self._node_id(context)})

    def Heartbeat(self, request, context):
        self._node_id(context)
        return task_pb2.HeartbeatResponse(
            acknowledged=True, incarnation=1, lease_ttl_ms=600_000, next_heartbeat_ms=50
        )

    def Session(self, batches, context):
        for batch in batches:
            response = task_pb2.SessionAnswers(batch_id=batch.batch_id)
            for call in batch.calls:
                answer = response.answers.add()
                if call.HasField("report"):
                    self.reports.put(call.report)
                elif call.HasField("poll"):
                    answer.poll.tasks.extend(self.tasks)
                    self.tasks = []
            yield response

    def ReportTaskResult(self, request, context):
        self._node_id(context)
        self.reports.put(request)
        return task_pb2.ReportTaskResultResponse()

    def Deregister(self, request, context):
        return task_pb2.DeregisterResponse()
