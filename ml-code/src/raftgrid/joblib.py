"""A backend of joblib, and so of scikit-learn, that runs on a cluster.

import raftgrid.joblib

with joblib.parallel_config(backend="raftgrid"):
    search.fit(X, y)
"""

from __future__ import annotations

import copy
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Callable, Optional, Set

import joblib
from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from ._common.limits import RUNNERS_MAX
from .client import Client
from .executor._executor import Executor


class Backend(AutoBatchingMixin, ParallelBackendBase):
    """Submits the calls of `joblib.Parallel` to an executor.

    Args:
        executor: has the cluster and the resources. Without it, each `Parallel` makes its own. If
            it has a name, a script that runs again gets the results of its earlier run.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True

    def __init__(self, executor: Optional[Executor] = None, **options: Any) -> None:
        super().__init__(**options)
        self._given = executor
        self._executor = executor
        self._open: Set[Future[Any]] = set()
        self._callbacks = ThreadPoolExecutor(1, "raftgrid-joblib")

    def configure(self, n_jobs: Optional[int] = -1, parallel: Any = None, **_: Any) -> int:
        self.parallel = parallel
        if self._given is None and n_jobs != 1:
            self._executor = Executor(
                max_workers=min(n_jobs, RUNNERS_MAX) if n_jobs and n_jobs > 0 else None
            )
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: Optional[int]) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs is 0: use -1 for all slots of the cluster")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        slots = self._executor.max_workers if self._executor else Client().connection.slots()
        # With 1, joblib would run the calls in this process.
        return max(slots + 1 + (n_jobs or -1), 2)

    def compute_batch_size(self) -> int:
        # Batches depend on timing, so the next run of the script would make other calls.
        return 1 if self._given is not None and self._given.name else super().compute_batch_size()

    def submit(
        self, func: Any, callback: Optional[Callable[[Future[Any]], None]] = None
    ) -> Future[Any]:
        assert self._executor is not None
        # As arguments, the large values of these calls are stored once for all batches.
        empty_batch = copy.copy(func)
        empty_batch.items = []
        try:
            future = self._executor.submit(_run_batch, empty_batch, *func.items)
        except Exception as error:
            # joblib also submits from callbacks, where an exception would be lost.
            future = Future()
            future.set_exception(error)
        self._open.add(future)
        future.add_done_callback(self._open.discard)
        if callback is not None and future.done():
            # The callback submits the next call. On this thread, stored results would overflow the
            # stack.
            self._callbacks.submit(callback, future)
        elif callback is not None:
            future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        for future in list(self._open):
            future.cancel()

    def terminate(self) -> None:
        self.reset_batch_stats()
        if self._given is None and self._executor is not None:
            executor = self._executor
            self._executor = None
            if any(not future.done() for future in list(self._open)):
                executor.delete()
            else:
                executor.shutdown()


def _run_batch(batch: Any, *calls: Any) -> Any:
    batch.items = list(calls)
    return batch()


joblib.register_parallel_backend("raftgrid", Backend)
