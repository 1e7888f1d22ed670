"""The calls that all parts of the client share."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc

from .._client import control_plane
from .._client.access_file import Access
from .._client.control_plane import RequestTooLarge
from .._common.services import Service
from .._generated import artifact_pb2, auth_pb2, job_pb2, task_pb2, types_pb2
from .._generated.wire_limits import PAGE_ROWS_MAX
from ..errors import NotFound, Refused, Unavailable
from ..kv import Keys

JOBS = Service(job_pb2, "JobService")
TASKS = Service(task_pb2, "TaskService")
_ARTIFACTS = Service(artifact_pb2, "ArtifactService")
_AUTH = Service(auth_pb2, "AuthService")
_NODES = Service(task_pb2, "NodeService")
_SHARED_GROUP = "shared"


def status_code(refusal: Refused) -> grpc.StatusCode | None:
    """Returns the code with which a replica has refused a call of `Connection.call`."""
    error = refusal.__context__
    return error.code() if isinstance(error, grpc.RpcError) else None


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
            kind = NotFound if error.code() == grpc.StatusCode.NOT_FOUND else Refused
            raise kind(error.details()) from None
        except RequestTooLarge as error:
            raise Refused(str(error)) from None
        except Unavailable as error:
            raise Unavailable(f"{error}; try: gridctl cluster status") from None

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

    def pages(self, service: Service, method: str, request: Any) -> Iterator[Any]:
        """Yields all pages of a list."""
        while True:
            page = self.call(service, method, request)
            yield page
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    def nodes(self) -> list[types_pb2.Node]:
        pages = self.pages(_NODES, "ListNodes", task_pb2.ListNodesRequest())
        return [node for page in pages for node in page.nodes]

    def slots(self) -> int:
        """Returns the slots of all nodes."""
        return sum(node.capacity.slots for node in self.nodes())

    def tasks(self, job: str) -> list[types_pb2.Task]:
        """Returns all tasks of a job, the oldest first."""
        request = task_pb2.ListTasksRequest(job_id=job, limit=PAGE_ROWS_MAX)
        return [task for page in self.pages(TASKS, "ListTasks", request) for task in page.tasks]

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
