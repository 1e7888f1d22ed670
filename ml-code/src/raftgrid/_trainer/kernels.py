"""Makes PyTorch choose kernels with a fixed order of their sums."""

from __future__ import annotations

import os
import re
import sys
from types import TracebackType

from .._generated import exit_code
from .backend import Backend

_MISSING_KERNEL = re.compile(r"(.+?) does not have a deterministic implementation")


def use_deterministic_kernels(cluster: Backend | None) -> None:
    """Does nothing if the script doesn't use PyTorch, or has made this choice itself.

    Only PyTorch's strict mode makes attention and `torch.compile` deterministic. In it, an
    operation without such a kernel raises an error. The job then records the operation, and its
    next attempts only warn. So does a process without a cluster, which has no next attempt.
    """
    torch = sys.modules.get("torch")
    if torch is None or not hasattr(torch, "use_deterministic_algorithms"):
        return
    if os.environ.get("RAFTGRID_PLATFORM") == "any":
        return
    torch.backends.cudnn.benchmark = False  # it chooses by time
    if torch.are_deterministic_algorithms_enabled():
        return
    torch.utils.deterministic.fill_uninitialized_memory = False
    if cluster is None or os.environ.get("RAFTGRID_STRICT_KERNELS") == "0":
        torch.set_deterministic_debug_mode("warn")
    else:
        torch.use_deterministic_algorithms(True)
        _restart_at_missing_kernel(cluster)


def _restart_at_missing_kernel(cluster: Backend) -> None:
    previous = sys.excepthook

    def on_exception(
        kind: type[BaseException], error: BaseException, traceback: TracebackType | None
    ) -> None:
        missing = _MISSING_KERNEL.search(str(error))
        if missing is None:
            previous(kind, error, traceback)
            return
        cluster.report_nondeterministic(missing[1])
        print(f"raftgrid: {missing[0]}, so the script starts again without one", flush=True)
        os._exit(exit_code.TRY_AGAIN)

    sys.excepthook = on_exception
