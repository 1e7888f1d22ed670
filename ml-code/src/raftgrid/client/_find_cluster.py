"""Decides which cluster a script calls."""

from __future__ import annotations

import os

from .._client.access_file import Access, find_access, given_endpoints
from ..errors import Unavailable
from . import _gridctl

_DEV_STATE = ".raftgrid-dev/dev.json"


def find_cluster(
    access: str = "", endpoints: str | None = None, default_endpoint: str = ""
) -> Access:
    """Returns the cluster that gridctl would call. docs/reference/gridctl.md has the order of the
    sources.

    Raises ValueError if the endpoints are invalid, Unavailable if no cluster is known, and
    RaftgridError if the access file can't be used.
    """
    if access or os.environ.get("RAFTGRID_ACCESS") or given_endpoints(endpoints):
        return find_access(access, endpoints)
    stopped = None
    if os.path.exists(_DEV_STATE):
        dev = _gridctl.run("dev", "status")
        if any(node["endpoint"] and node["pid"] for node in dev["nodes"]):
            return Access(dev["endpoints"])
        stopped = ",".join(dev["endpoints"])
    try:
        return find_access(default_endpoint=stopped or default_endpoint)
    except ValueError:
        raise Unavailable(
            "no cluster is known; "
            "try: with raftgrid.local_cluster(), gridctl dev up --detach, or gridctl login FILE"
        ) from None
