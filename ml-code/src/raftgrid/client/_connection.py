"""The two ways to a cluster: gRPC and gridctl."""

from __future__ import annotations

from typing import Any, Sequence

import grpc

from .._client import control_plane
from .._client.access_file import Access
from .._common.services import Service
from .._generated import artifact_pb2, auth_pb2, job_pb2, task_pb2
from ..errors import NotFound, Refused, Unavailable
from ..kv import Keys
from . import _gridctl

JOBS = Service(job_pb2, "JobService")
_ARTIFACTS = Service(artifact_pb2, "ArtifactService")
_AUTH = Service(auth_pb2, "AuthService")
_NODES = Service(task_pb2, "NodeService")
_SHARED_GROUP = "shared"


class Connection:
    """Calls one cluster with one identity. All methods raise Unavailable and AccessDenied."""

    def __init__(self, access: Access, timeout_s: float) -> None:
        self.access = access
        self.timeout_s = timeout_s
        self.replicas = control_plane.Client(access)

    def call(self, service: Service, method: str, request: Any) -> Any:
        """Raises NotFound or Refused for the errors that a retry can't fix."""
        try:
            return self.replicas.call(service, method, request, self.timeout_s)
        except grpc.RpcError as error:
            raise (NotFound if error.code() == grpc.StatusCode.NOT_FOUND else Refused)(
                error.details()
            ) from None
        except Unavailable as error:
            raise Unavailable(f"{error}; try: gridctl cluster status") from None

    def gridctl(self, words: Sequence[object], stdin: str = "", shows_notes: bool = True) -> Any:
        """Runs a command, and returns its JSON. Raises Refused."""
        self.group()  # so that a cluster that is down, or a wrong token, has the type of its error
        return _gridctl.run(words, self.access, stdin, shows_notes)

    def job(self, name: str) -> job_pb2.GetJobResponse:
        """Raises NotFound."""
        response = self.call(JOBS, "Get", job_pb2.GetJobRequest(job_id=name))
        if not response.found:
            raise NotFound(f"job {name} doesn't exist; try: client.jobs()")
        return response

    def has_artifact(self, artifact: str) -> bool:
        """Takes an id or a name. Raises Refused if it is invalid."""
        return self.call(
            _ARTIFACTS, "Stat", artifact_pb2.StatArtifactRequest(artifact=artifact)
        ).found

    def slots(self) -> int:
        """Returns the slots of all nodes."""
        request = task_pb2.ListNodesRequest()
        slots = 0
        while True:
            page = self.call(_NODES, "ListNodes", request)
            slots += sum(node.capacity.slots for node in page.nodes)
            if not page.next_page_token:
                return slots
            request.page_token = page.next_page_token

    def group(self) -> str:
        """Returns the caller's group."""
        principal = self.call(_AUTH, "Whoami", auth_pb2.WhoamiRequest()).identity.principal
        return principal.partition("/")[0] or _SHARED_GROUP

    def key_prefix(self) -> str:
        """Returns the prefix of the keys of the caller's group."""
        group = self.group()
        return "" if group == _SHARED_GROUP else f"groups/{group}/"

    def keys(self, prefix: str) -> Keys:
        """Returns the keys below a complete prefix."""
        keys = Keys(self.replicas, timeout_s=self.timeout_s)
        keys.prefix = prefix
        return keys
