"""Errors of the fake servers, in the format of replicas and workerd."""

from raftgrid._client import call_status


def refuse(context, code, reason, message="", leader="", retry_after_ms=0):
    """Ends the call with this status and reason."""
    context.set_trailing_metadata(
        (("grpc-status-details-bin", call_status.details(reason, leader, retry_after_ms)),)
    )
    context.abort(code, message)
