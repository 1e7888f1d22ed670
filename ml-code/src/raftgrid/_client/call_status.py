"""Reads the reason of a failed call from the details of its gRPC status. Messages are for people,
and may change."""

from __future__ import annotations

import grpc

from .._common.limits import RETRY_AFTER_MAX_S
from .._generated import types_pb2
from ..errors import AccessDenied, LeaseLost

_DENIED = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)
_DETAILS = "grpc-status-details-bin"
_ERROR_INFO = "type.googleapis.com/google.rpc.ErrorInfo"


def _error_info(error: grpc.RpcError) -> types_pb2.ErrorInfo | None:
    metadata = getattr(error, "trailing_metadata", lambda: None)() or ()
    for key, value in metadata:
        if key != _DETAILS:
            continue
        for detail in types_pb2.CallStatus.FromString(value).details:
            if detail.type_url == _ERROR_INFO:
                return types_pb2.ErrorInfo.FromString(detail.value)
    return None


def reason(error: grpc.RpcError) -> int:
    """Returns the FailureReason of a failed call, or REASON_UNSPECIFIED."""
    info = _error_info(error)
    reasons = types_pb2.FailureReason
    name = f"REASON_{info.reason}" if info is not None else ""
    return reasons.Value(name) if name in reasons.keys() else types_pb2.REASON_UNSPECIFIED


def leader(error: grpc.RpcError) -> str:
    """Returns HOST:PORT of the leader, or "" if the replica didn't name it."""
    info = _error_info(error)
    return info.metadata.get("leader", "") if info is not None else ""


def retry_after_s(error: grpc.RpcError) -> float:
    """Returns how long a caller above its rate must wait, or 0."""
    info = _error_info(error)
    text = info.metadata.get("retry_after_ms", "") if info is not None else ""
    return min(int(text) / 1000, RETRY_AFTER_MAX_S) if text.isdecimal() else 0.0


def raise_if_refused(method: str, error: grpc.RpcError) -> None:
    """Raises LeaseLost or AccessDenied if the caller has no right to the call."""
    if reason(error) == types_pb2.REASON_STALE_LEASE:
        raise LeaseLost(f"{method}: {error.details()}") from error
    if error.code() in _DENIED:
        raise AccessDenied(f"access to {method} is denied: {error.details()}") from error


def details(reason: int, leader: str = "", retry_after_ms: int = 0) -> bytes:
    """Returns the details that a server sends with a status. For tests."""
    info = types_pb2.ErrorInfo(
        reason=types_pb2.FailureReason.Name(reason)[len("REASON_") :], domain="raftgrid"
    )
    if leader:
        info.metadata["leader"] = leader
    if retry_after_ms:
        info.metadata["retry_after_ms"] = str(retry_after_ms)
    detail = types_pb2.CallStatusDetail(type_url=_ERROR_INFO, value=info.SerializeToString())
    return types_pb2.CallStatus(details=[detail]).SerializeToString()


def is_not_found(error: Exception) -> bool:
    """Returns whether a call with the status NOT_FOUND caused an error."""
    return (
        isinstance(error.__cause__, grpc.RpcError)
        and error.__cause__.code() == grpc.StatusCode.NOT_FOUND
    )
