"""A backend of joblib, and so of scikit-learn, that runs on a cluster.

import raftgrid.joblib

with joblib.parallel_config(backend="raftgrid"):
    search.fit(X, y)
"""

from __future__ import annotations

import contextlib
import copy
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import joblib
from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from ._common.limits import RUNNERS_MAX
from .client import Client
from .errors import RaftgridError
from .executor._executor import Executor
from .executor._future import CallFuture

_shared: dict[tuple[str, int], Executor] = {}
"""By cluster and `max_workers`. They stay until the script ends, and their runners with them."""
_sharing = threading.Lock()


class Backend(AutoBatchingMixin, ParallelBackendBase):
    """Submits the calls of `joblib.Parallel` to an executor.

    Args:
        executor: has the cluster and the resources. Without it, all `Parallel` with the same
            `n_jobs` share one. If it has a name, a script that runs again gets its earlier results.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True

    def __init__(self, executor: Executor | None = None, **options: Any) -> None:
        super().__init__(**options)
        self._given = executor
        self._executor = executor
        self._open: set[CallFuture[Any]] = set()
        self._callbacks = ThreadPoolExecutor(1, "raftgrid-joblib")

    def configure(self, n_jobs: int | None = -1, parallel: Any = None, **options: Any) -> int:
        if {**self.backend_kwargs, **options}.get("initializer"):
            raise ValueError(
                "the backend raftgrid has no `initializer`: "
                "try: a function with functools.cache, in a module of your own"
            )
        self.parallel = parallel
        count = self.effective_n_jobs(n_jobs)
        if self._given is None and count != 1:
            self._executor = _shared_executor(min(count, RUNNERS_MAX))
        return count

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning; try: -1, for all slots")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        slots = self._given.max_workers if self._given else Client().connection.slots()
        # With 1, joblib would run the calls in this process.
        return max(slots + 1 + (n_jobs or -1), 2)

    def compute_batch_size(self) -> int:
        # Batches depend on timing, so the next run of the script would make other calls.
        return 1 if self._given is not None and self._given.name else super().compute_batch_size()

    def submit(
        self, func: Any, callback: Callable[[Future[Any]], None] | None = None
    ) -> Future[Any]:
        assert self._executor is not None
        # As arguments, the large values of these calls are stored once for all batches.
        empty_batch = copy.copy(func)
        empty_batch.items = []
        future: Future[Any]
        try:
            future = self._track(self._executor.submit(_run_batch, empty_batch, *func.items))
        except Exception as error:
            # joblib also submits from callbacks, where an exception would be lost.
            future = Future()
            future.set_exception(error)
        if callback is not None and future.done():
            # The callback submits the next call. On this thread, stored results would overflow the
            # stack.
            self._callbacks.submit(callback, future)
        elif callback is not None:
            future.add_done_callback(callback)
        return future

    def _track(self, future: CallFuture[Any]) -> CallFuture[Any]:
        self._open.add(future)
        future.add_done_callback(lambda _: self._open.discard(future))
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        # The waiting calls come first. Otherwise they would take the runners that become free.
        for future in sorted(self._open.copy(), key=Future.running):
            if self._given is None:
                with contextlib.suppress(RaftgridError):  # joblib is about to raise the cause
                    future.stop()
            else:
                future.cancel()

    def terminate(self) -> None:
        self.reset_batch_stats()


def _shared_executor(max_workers: int) -> Executor:
    client = Client()
    key = (client.connection.access.to_json(), max_workers)
    with _sharing:
        if key not in _shared or not _shared[key].is_open:
            _shared[key] = Executor(client=client, max_workers=max_workers)
        return _shared[key]


def _run_batch(batch: Any, *calls: Any) -> Any:
    batch.items = list(calls)
    return batch()


joblib.register_parallel_backend("raftgrid", Backend)
