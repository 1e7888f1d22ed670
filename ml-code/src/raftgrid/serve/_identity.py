"""The identity of a worker: an access file in its directory, with a token that the worker made."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Sequence

import grpc

from .._client.access_file import DEFAULT_ENDPOINT, Access
from .._client.control_plane import Client, request_id
from .._client.tokens import Token
from .._common.services import Service
from .._generated import auth_pb2
from ..errors import AccessDenied, RaftgridError

_FILE = "identity.json"
_AUTH = Service(auth_pb2, "AuthService")
_log = logging.getLogger("raftgrid.node")


def load(folder: Path, endpoints: Sequence[str]) -> Access:
    """Returns the access of a worker. It has no token if the worker never joined. `endpoints` can
    be empty. Raises RaftgridError."""
    path = folder / _FILE
    return (Access.read(path) if path.exists() else Access([DEFAULT_ENDPOINT])).with_endpoints(
        endpoints
    )


def join(folder: Path, endpoints: Sequence[str], node_id: str, invitation_file: str) -> Access:
    """Like `load`, but uses the invitation if the cluster doesn't know the worker's token. Waits
    while the cluster is down. Raises RaftgridError and OSError."""
    try:
        identity = load(folder, endpoints)
        if identity.token is not None and _is_known(identity, node_id):
            return identity
        invitation = Access.read(invitation_file).with_endpoints(endpoints)
        # Always a new token: the old one may have been revoked because it was stolen.
        token = Token.for_worker()
        identity = invitation.with_token(token)
        # First the file, because the answer can be lost after the invitation was used up.
        identity.write(folder / _FILE)
        request = auth_pb2.JoinRequest(
            node_id=node_id, token_sha256=token.sha256(), request_id=request_id()
        )
        joined = Client(invitation, waits=True).call(_AUTH, "Join", request).token
    except grpc.RpcError as error:
        raise RaftgridError(f"failed to join: {error.details()}") from error
    _log.info("node joined node_id=%s token_id=%s", node_id, joined.token_id)
    return identity


def _is_known(identity: Access, node_id: str) -> bool:
    try:
        return (
            Client(identity, waits=True)
            .call(_AUTH, "Whoami", auth_pb2.WhoamiRequest())
            .identity.node_id
            == node_id
        )
    except AccessDenied:
        return False
