"""The public class: names calls, and finds the pool of each."""

from __future__ import annotations

import atexit
import concurrent.futures
import contextlib
import json
import math
import os
import re
import secrets
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from .._client.control_plane import check_process
from .._common.limits import EXECUTOR_NAME_MAX, RUNNERS_MAX
from .._generated.wire_limits import EXECUTOR_POOLS_MAX
from ..client import _cluster_users
from ..client._client import Client, StrPath
from ..errors import NotPicklable, RaftgridError, Refused, Unavailable
from . import _ended, _packages
from ._arguments import Arguments
from ._blobs import Blobs
from ._fingerprint import fingerprint
from ._fleet import Fleet
from ._folder import Folders
from ._future import CallFuture
from ._heartbeat import Heartbeat
from ._local_modules import LocalModules, Modules
from ._messages import python_version
from ._pickling import Invocation, dump_call
from ._pool import Pool
from ._reuse import ReuseNotice
from ._spec import PoolSpec
from ._store import Deleted, Store

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    P = ParamSpec("P")
T = TypeVar("T")

_STATES = ("failed", "waiting", "running", "finished")


class Executor(concurrent.futures.Executor):
    """Runs calls on the workers of a cluster. Functions, arguments and results are pickled with
    cloudpickle.

    If its worker dies, a call runs again. A call with a complete future never does. If a function
    raises an exception, its future raises it too, with the worker's traceback as its `__cause__`.
    What a call prints appears in this process. Your own modules travel with it.

    Args:
        name: with a name, calls and results stay in the cluster until `delete`. If the script runs
            again, each equal call gets its earlier future, unless that has failed. Without a name,
            `shutdown` deletes them.
        client: the cluster. The default is `Client()`.
        max_workers: calls with equal options that run at once, at most 256. The default is the
            number of slots in the cluster.
        folder: has files that the calls read. Each call runs in it, as it was at `submit`.
        run_timeout_s: a call that runs for longer is killed, and its future raises CallTimedOut.
        task: keys of the section [task] of a job file, such as `gpus=1` or
            `requirements=["scipy"]`.

    Raises:
        ValueError: the name, `max_workers`, `folder` or an option is invalid.
        Refused: the folder is too large or can't be read.
        Unavailable: no replica answered in time. Open futures raise it too.
    """

    def __init__(
        self,
        name: str | None = None,
        *,
        client: Client | None = None,
        max_workers: int | None = None,
        folder: StrPath | None = None,
        run_timeout_s: float | None = None,
        **task: Any,
    ) -> None:
        _check_arguments(name, max_workers, folder)
        connection = (client or Client()).connection
        self._connection = connection
        self.name = name
        self.max_workers = max_workers or min(max(connection.slots(), 1), RUNNERS_MAX)
        self._max_workers = self.max_workers  # Dask keeps so many calls in flight
        self._id = name or f"executor-{secrets.token_hex(6)}"
        self._keys_of_group = connection.keys(f"{connection.key_prefix()}executors/")
        self._keys = connection.keys(f"{self._keys_of_group.prefix}{self._id}/")
        self._blobs = Blobs(connection.replicas, f"executors/{connection.group()}/{self._id}/")
        self._arguments = Arguments(self._blobs)
        self._reused = ReuseNotice(self._id)
        path = "" if folder is None else os.path.realpath(folder)
        self._folders = Folders()
        defaults = _Options(PoolSpec({}, path, "", python_version()), None, math.inf)
        view = View(self._submit, self._folders, self.max_workers, defaults)
        self._view = view.options(run_timeout_s=run_timeout_s, **task)
        self._modules: dict[str, LocalModules] = {}
        """By the digest of the folder's newest copy."""
        self._lock = threading.RLock()
        self._closing = threading.Lock()
        self._admission = threading.Condition()
        self._submit_count = 0
        """Threads that are in `submit`. A shutdown waits for them."""
        self._is_shut_down = False
        self._is_closed = False
        self._process_id = os.getpid()
        self._pools: dict[str, Pool] = {}
        self._counts: Counter[str] = Counter()
        self._futures: dict[str, CallFuture[Any]] = {}
        for _, value in self._keys.items("specs/"):
            self._pool(value.data.decode())
        atexit.register(self._at_exit)
        _cluster_users.add(self._at_cluster_stop, connection.access.endpoints)

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T]:
        """Pickles the call, uploads its large arguments, and returns. `flush` waits until it is
        durable. The future also has `stop`, for a call that runs.

        Raises:
            NotPicklable: the function or an argument can't be pickled.
            Refused: a package of your own that the call needs is too large, or the executor has
                too many sets of options.
            RuntimeError: the executor is shut down.
        """
        return self._view.submit(fn, *args, **kwargs)

    def options(
        self, *, key: str | None = None, run_timeout_s: float | None = None, **task: Any
    ) -> View:
        """Returns a view that submits with other options.

        Args:
            key: identifies a call when the script runs again, in place of its function and
                arguments. `submit` raises ValueError for a second call with this key.
            run_timeout_s: replaces that of the executor.
            task: replace keys of the section [task], such as `gpus=1, memory="16GiB"`.
        """
        return self._view.options(key=key, run_timeout_s=run_timeout_s, **task)

    def futures(self) -> dict[str, CallFuture[Any]]:
        """Returns the futures of all calls of an executor with a name, by key. It includes earlier
        runs."""
        with self._lock:
            for key in [key for pool in self._pools.values() for key in pool.earlier]:
                if key not in self._futures:
                    pool, number, _ = self._best_earlier(key, None)
                    self._futures[key] = pool.adopt(number)
            return dict(self._futures)

    @property
    def is_open(self) -> bool:
        """False after `shutdown`, and after it has lost its cluster."""
        return not (self._is_shut_down or any(it.has_failed for it in list(self._pools.values())))

    def flush(self) -> None:
        """Waits until all calls are durable and have runners. They then run even if this process
        ends."""
        for pool in list(self._pools.values()):
            pool.flush()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accepts no further calls. With `wait`, it returns when all futures are complete."""
        self._refuse_calls(cancel_futures)
        if wait:
            self._close(detach=False)
        else:
            # The runners must still end after the last call.
            closer = threading.Thread(target=self._close, args=[False], daemon=True)
            with contextlib.suppress(RuntimeError):  # the interpreter ends, which closes it, too
                closer.start()

    def delete(self) -> None:
        """Shuts down without waiting, ends the runners, and deletes all calls and results."""
        self._refuse_calls(cancel_futures=True)
        self._close(detach=True, deletes=True)

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        """After Ctrl-C or `sys.exit`, it doesn't wait. Calls with a name then continue."""
        if error is None or isinstance(error, Exception):
            self.shutdown()
        else:
            self._abandon()

    def _refuse_calls(self, cancel_futures: bool = False) -> None:
        with self._admission:
            self._is_shut_down = True
            self._admission.wait_for(lambda: not self._submit_count)
        for pool in self._pools.values() if cancel_futures else ():
            pool.cancel_all()

    def _abandon(self) -> None:
        if self.name is None:
            self.delete()
        else:
            self._refuse_calls()
            self._close(detach=True)

    def _at_cluster_stop(self) -> None:
        with contextlib.suppress(RaftgridError):
            self._abandon()

    def _at_exit(self) -> None:
        """Like the standard executors, it waits for the calls. Those with a name continue
        instead."""
        if os.getpid() == self._process_id:
            self._refuse_calls()
            self._close(detach=self.name is not None)

    def _close(self, detach: bool, deletes: bool = False) -> None:
        """Several threads may call it, also after one another."""
        self._reused.show()
        for pool in self._pools.values():
            pool.join(detach)
        # The futures have their outcomes, and idle runners end by themselves.
        with self._closing, contextlib.suppress(Deleted, *([] if deletes else [Unavailable])):
            was_closed = self._is_closed
            self._is_closed = True
            if deletes:
                self._delete_all()
            elif not was_closed:
                self._clean_up()
        atexit.unregister(self._at_exit)
        _cluster_users.remove(self._at_cluster_stop)

    def _clean_up(self) -> None:
        for pool in self._pools.values():
            pool.dismiss_runners()
        if any(pool.is_unavailable for pool in self._pools.values()):
            return
        if self.name is None:
            _ended.keep_only_counts(self._keys_of_group, self._id)
        self._arguments.delete_unused()

    def _delete_all(self) -> None:
        for pool in self._pools.values():
            pool.cancel_runners()
        _ended.delete_keys(self._keys_of_group, self._id)
        self._blobs.delete_all()

    def _pool(self, text: str) -> Pool:
        """`text` is a PoolSpec as JSON."""
        with self._lock:
            if text not in self._pools:
                self._check_room_for_pool()
                pool_id = fingerprint(text)[:16]
                self._keys.compare_and_set(f"specs/{pool_id}", text, 0)
                keys = self._connection.keys(f"{self._keys.prefix}{pool_id}/")
                store = Store(keys)
                fleet = Fleet(
                    self._connection,
                    store,
                    self._id,
                    PoolSpec(*json.loads(text)),
                    self._folders,
                    self._blobs.prefix,
                    Heartbeat(keys, keeps_calls=self.name is not None),
                )
                pool = Pool(
                    store,
                    self._blobs,
                    self._arguments,
                    fleet,
                    self.max_workers,
                    is_durable=self.name is not None,
                )
                pool.attach()
                self._pools[text] = pool
            return self._pools[text]

    def _check_room_for_pool(self) -> None:
        if len(self._pools) >= EXECUTOR_POOLS_MAX:
            raise Refused(
                f"this executor has {EXECUTOR_POOLS_MAX} sets of options or versions of its "
                "folder; try: pass what varies as an argument, and name the files that your "
                "script writes in .raftgridignore"
            )

    def _best_earlier(self, key: str, wanted: Pool | None) -> tuple[Pool, int, str]:
        """Returns the pool, number and state of the earlier call that has come furthest."""
        found = [
            (it, it.earlier[key], it.state_of(it.earlier[key]))
            for it in self._pools.values()
            if key in it.earlier
        ]
        return max(found, key=lambda it: (_STATES.index(it[2]), it[0] is wanted))

    def _submit(self, view: View, invocation: Invocation) -> CallFuture[Any]:
        check_process()
        with self._admission:
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self._submit_count += 1
        try:
            return self._submit_admitted(view, invocation)
        finally:
            with self._admission:
                self._submit_count -= 1
                self._admission.notify_all()

    def _submit_admitted(self, view: View, invocation: Invocation) -> CallFuture[Any]:
        pickled = dump_call(invocation)
        self._folders.forget_outdated()
        outdated = view.refresh()
        if outdated is not None:
            self._dismiss(outdated)
        pool = self._pool(view.spec_text)
        modules = self._modules_for(view.chosen.spec).needed_by(pickled.modules)

        def add(key: str) -> CallFuture[Any]:
            call = self._arguments.put(pickled.pieces, modules.blob)
            return pool.add(call._replace(key=key, timeout_s=view.chosen.timeout_s))

        if self.name is None:
            return add("")
        key, future = self._find_call(view.chosen, invocation, modules, pool)
        if future is None:
            future = add(key)
            self._futures[key] = future
        else:
            self._reused.add()
        return future

    def _dismiss(self, spec_text: str) -> None:
        """Lets the runners with an outdated folder end after their calls."""
        with self._lock:
            if pool := self._pools.get(spec_text):
                pool.release_idle_runners()

    def _modules_for(self, spec: PoolSpec) -> LocalModules:
        with self._lock:
            if spec.files not in self._modules:
                copy = self._folders.find(spec.files) if spec.folder else None
                in_folder = copy.files if copy else frozenset()
                self._modules[spec.files] = LocalModules(in_folder, spec.folder)
            return self._modules[spec.files]

    def _find_call(
        self, options: _Options, invocation: Invocation, modules: Modules, pool: Pool
    ) -> tuple[str, CallFuture[Any] | None]:
        """Returns the key of a call with a name, and its future if it needs no new one."""
        identity = (*modules.identity, *_packages.versions(modules.installed))
        code = (options.spec.files, options.spec.environment, identity)
        try:
            key = options.key or fingerprint((code, invocation))
        except RecursionError:
            raise NotPicklable(
                "the call has a set that contains itself; try: executor.options(key=...)"
            ) from None
        with self._lock:
            if not self._counts:
                self._arguments.take_over()
            count = self._counts[key]
            self._counts[key] += 1
            if count and options.key is None:
                key = f"{key}#{count}"
            elif count and key in self._futures and not _must_run_again(self._futures[key]):
                # The next run could tell the two calls only by their order.
                raise ValueError(f"another call has the key {key!r}; try: a key for each call")
            return key, self._earlier_future(key, pool)

    def _earlier_future(self, key: str, wanted: Pool) -> CallFuture[Any] | None:
        """Returns None if the call must be submitted."""
        if key in self._futures:
            return None if _must_run_again(self._futures[key]) else self._futures[key]
        if not any(key in pool.earlier for pool in self._pools.values()):
            return None
        pool, number, state = self._best_earlier(key, wanted)
        if state == "failed":
            return None
        future = pool.adopt(number)
        self._futures[key] = future
        # The script asks for other resources now, and the earlier ones may not exist.
        if state == "waiting" and pool is not wanted:
            future.cancel()
        return None if _must_run_again(future) else future


def _check_arguments(name: str | None, max_workers: int | None, folder: StrPath | None) -> None:
    if isinstance(name, int):
        raise ValueError(f"the first argument is a name; try: Executor(max_workers={name})")
    if name is not None and not re.fullmatch(
        rf"[^\W_][\w.-]{{0,{EXECUTOR_NAME_MAX - 1}}}", name, re.ASCII
    ):
        raise ValueError(
            f"invalid name {name!r}: "
            f"use up to {EXECUTOR_NAME_MAX} letters, digits, '.', '_' and '-'"
        )
    if max_workers is not None and not 1 <= max_workers <= RUNNERS_MAX:
        raise ValueError(f"max_workers is {max_workers}: it must be from 1 to {RUNNERS_MAX}")
    if folder is not None and not os.path.isdir(folder):
        raise ValueError(f"folder {os.fspath(folder)!r} doesn't exist")


def _must_run_again(future: Future[Any]) -> bool:
    return future.done() and (future.cancelled() or future.exception() is not None)


class _Options(NamedTuple):
    spec: PoolSpec
    key: str | None
    timeout_s: float


class View(concurrent.futures.Executor):
    """An executor with other options."""

    def __init__(
        self,
        submit: Callable[[View, Invocation], CallFuture[Any]],
        folders: Folders,
        max_workers: int,
        chosen: _Options,
    ) -> None:
        self._submit = submit
        self._folders = folders
        self._max_workers = max_workers  # for Dask
        self.chosen = chosen
        self.spec_text = json.dumps(chosen.spec, sort_keys=True)

    def refresh(self) -> str | None:
        """Takes the newest copy of the folder. Returns the earlier `spec_text` if that differs."""
        spec = self.chosen.spec.with_newest_files(self._folders)
        if spec.files == self.chosen.spec.files:
            return None
        outdated = self.spec_text
        self.spec_text = json.dumps(spec, sort_keys=True)
        self.chosen = self.chosen._replace(spec=spec)
        return outdated

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T]:
        """Like `Executor.submit`."""
        return self._submit(self, (fn, args, kwargs))

    def options(
        self, *, key: str | None = None, run_timeout_s: float | None = None, **task: Any
    ) -> View:
        """Like `Executor.options`. It keeps the other options of this view."""
        if key is not None and ("#" in key or not key):
            raise ValueError(f"invalid key {key!r}: it must not be empty or contain '#'")
        if run_timeout_s is not None and not run_timeout_s > 0:
            raise ValueError(f"run_timeout_s is {run_timeout_s}: it must be above 0")
        chosen = _Options(
            self.chosen.spec.with_options(task, self._folders),
            key or self.chosen.key,
            float(run_timeout_s or self.chosen.timeout_s),
        )
        return View(self._submit, self._folders, self._max_workers, chosen)
