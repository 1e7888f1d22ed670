"""Exceptions of this package.

A push that doesn't count, because the round is closed or another worker was faster, raises nothing.
`PushResult` says what became of it.
"""

from pickle import PicklingError


class RaftgridError(RuntimeError):
    """Base class of the exceptions. The package has already retried what can be retried."""


class LeaseLost(RaftgridError):
    """The task was given to another attempt, or has ended. The control plane refuses everything
    that this process sends from now on, so the process must end."""


class AccessDenied(RaftgridError):
    """The cluster doesn't accept the caller's token, or the caller may not do this. The message
    says which. A retry doesn't help."""


class TensorFileError(RaftgridError, ValueError):
    """Arrays can't be stored in a file, or a file can't be read. The message names the tensor."""


class ScriptRefused(RaftgridError):
    """The script can't train as it is written, and no retry helps. The message says what to
    change."""


class TransferError(RaftgridError):
    """The checksum, length or digest of a download was wrong several times in a row."""


class Unavailable(RaftgridError):
    """No replica answered in time. The request may have taken effect."""


class NotFound(RaftgridError, LookupError):
    """The job or the artifact doesn't exist."""


class Refused(RaftgridError):
    """A request is invalid, or the state of the cluster doesn't allow it. It had no effect."""


class JobFailed(RaftgridError):
    """A job has failed, was cancelled, or is paused without tasks. The message has the reason."""


class NotPicklable(RaftgridError, PicklingError):
    """A call of an `Executor`, or its result, can't be pickled or unpickled."""


class WorkerFailed(RaftgridError):
    """The workers can't run a call of an `Executor`: they have another Python or lack a module, or
    the call ends its process. If you submit the call again, it runs again."""


class CallStopped(RaftgridError):
    """A call of an `Executor` was ended by its future's `stop`."""


class CallTimedOut(CallStopped):
    """A call of an `Executor` was ended because it ran for longer than its `run_timeout_s`."""


class RemoteError(RaftgridError):
    """The traceback of a call of an `Executor`. It is the `__cause__` of the call's exception, and
    takes the place of an exception that can't be pickled."""
