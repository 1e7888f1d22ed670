"""Exceptions of this package.

A push that doesn't count, because the round is closed or another worker was faster, raises nothing.
`PushResult` says what became of it.
"""


class RaftgridError(RuntimeError):
    """Base class of the exceptions. The package has already retried what can be retried."""


class LeaseLost(RaftgridError):
    """The task was given to another attempt, or has ended. The control plane refuses everything
    that this process sends from now on, so the process must end."""


class AccessDenied(RaftgridError):
    """The cluster doesn't accept the caller's token, or the caller may not do this. The message says
    which. A retry doesn't help."""


class FrameError(RaftgridError, ValueError):
    """Arrays can't be stored in a file, or a file can't be read. The message names the tensor."""


class TransferError(RaftgridError):
    """The checksum, length or digest of a download was wrong several times in a row."""


class Unavailable(RaftgridError):
    """No replica answered in time. The request may have taken effect."""
