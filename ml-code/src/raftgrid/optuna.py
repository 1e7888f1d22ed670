"""Keeps the studies of Optuna in a cluster, and runs their trials there.

study = optuna.create_study(study_name="lr", storage=raftgrid.optuna.storage(), load_if_exists=True)
with raftgrid.Executor("lr") as executor:
    raftgrid.optuna.optimize(study, objective, 100, executor)
"""

from __future__ import annotations

import contextlib
import io
import json
import os
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Any

import cloudpickle
import optuna
from optuna.storages.journal import BaseJournalBackend, JournalStorage
from optuna.trial import TrialState

from ._client.control_plane import client_from_environment
from .client import Client
from .errors import Unavailable
from .executor._executor import Executor
from .kv import Keys

_STOPS = "raftgrid:stops"
"""The attribute of a trial that has called `study.stop`."""


class JournalBackend(BaseJournalBackend):
    """Stores entry N of a journal as the replicated key `optuna/NAME/N`. A compare-and-set gives
    each number to one writer. A pickled copy uses the cluster of the process that loads it."""

    def __init__(self, name: str, client: Client | None = None) -> None:
        if not name or "/" in name:
            raise ValueError(f"invalid name {name!r}: it must not be empty or contain '/'")
        connection = (client or Client()).connection
        self._keys = connection.keys(f"{connection.key_prefix()}optuna/{name}/")
        self._length = 0
        """The journal has at least so many entries."""

    def __getstate__(self) -> str:
        return self._keys.prefix

    def __setstate__(self, prefix: str) -> None:
        if "RAFTGRID_TASK" in os.environ:
            # An attempt that has lost its lease can't write.
            self._keys = Keys.for_task(client_from_environment(waits=True)).without_job()
            self._keys.prefix = prefix
        else:
            self._keys = Client().connection.keys(prefix)
        self._length = 0

    def read_logs(self, log_number_from: int) -> list[dict[str, Any]]:
        listed = dict(self._keys.items("")) if log_number_from == 0 else {}
        logs: list[dict[str, Any]] = []
        while value := listed.get(key := _key(log_number_from + len(logs))) or self._keys.get(key):
            logs.append(json.loads(value.data))
        self._length = max(self._length, log_number_from + len(logs))
        return logs

    def append_logs(self, logs: list[dict[str, Any]]) -> None:
        for log in logs:
            number = self._length
            while not self._keys.compare_and_set(_key(number), json.dumps(log), 0)[0]:
                number += 1
            self._length = max(self._length, number + 1)


def _key(number: int) -> str:
    return f"{number:012}"


def storage(name: str = "default", client: Client | None = None) -> JournalStorage:
    """Returns a storage for `optuna.create_study` and `optuna.load_study`, in scripts and in tasks.

    Args:
        name: of the storage, in the caller's group. It can have many studies, and each reader loads
            all.
        client: the cluster. The default is `Client()`.
    """
    return _Storage(JournalBackend(name, client))


class _Storage(JournalStorage):
    """A storage that the workers can reach."""


class _StorageFinder(cloudpickle.Pickler):
    """A study doesn't tell its storage. The workers get the one that is in its pickle."""

    found: _Storage | None = None

    @classmethod
    def search(cls, study: optuna.Study) -> _Storage | None:
        finder = cls(io.BytesIO())
        finder.dump(study)
        return finder.found

    def persistent_id(self, value: Any) -> str | None:
        if not isinstance(value, _Storage):
            return None
        self.found = value
        return "storage"


def _trial_id(storage: JournalStorage, study: optuna.Study, number: int) -> int:
    study_id = storage.get_study_id_from_name(study.study_name)
    return storage.get_trial_id_from_study_id_trial_number(study_id, number)


def optimize(
    study: optuna.Study,
    objective: Callable[[optuna.Trial], Any],
    n_trials: int,
    executor: Executor,
    *,
    catch: tuple[type[Exception], ...] = (),
) -> None:
    """Runs trials on the executor until the study has `n_trials` that have ended, or until
    `study.stop`.

    If its worker dies, a trial runs again with the same parameters. If the script runs again, it
    takes over the trials that haven't ended. So only one script may optimize a study at a time.

    Args:
        study: must use `storage`.
        catch: exceptions that only fail their trial. Others are also raised, as by
            `study.optimize`.
    """
    found = _StorageFinder.search(study)
    if found is None:
        raise ValueError(
            "the workers can't reach the study; "
            "try: create_study(storage=raftgrid.optuna.storage())"
        )
    running: dict[Future[Any], optuna.Trial] = {}

    def start(trial: optuna.Trial) -> None:
        # The time tells it from the trial of a deleted study with the same name.
        key = f"{study.study_name}/{trial.number}/{trial.datetime_start}".replace("#", "_")
        try:
            running[executor.options(key=key).submit(_run_trial, objective, trial)] = trial
        except ValueError:  # an earlier `optimize` has left the trial on this executor
            running[executor.futures()[key]] = trial

    trials = study.get_trials(deepcopy=False)
    for frozen in trials:
        if frozen.state == TrialState.RUNNING:
            start(optuna.Trial(study, _trial_id(found, study, frozen.number)))
    left = n_trials - sum(frozen.state != TrialState.WAITING for frozen in trials)
    while running or left > 0:
        while left > 0 and len(running) < executor.max_workers:
            start(study.ask())
            left -= 1
        for future in wait(running, return_when=FIRST_COMPLETED).done:
            with _stoppable(study) as has_stopped:
                ended = _tell(study, running.pop(future), future, catch)
                if has_stopped() or _STOPS in ended.system_attrs:
                    left = 0


def _tell(
    study: optuna.Study,
    trial: optuna.Trial,
    future: Future[Any],
    catch: tuple[type[Exception], ...],
) -> optuna.trial.FrozenTrial:
    try:
        value = future.result()
    except optuna.TrialPruned:
        return study.tell(trial, state=TrialState.PRUNED)
    except Unavailable:
        raise
    except Exception as error:
        failed = study.tell(trial, state=TrialState.FAIL)
        if not isinstance(error, catch):
            raise
        return failed
    return study.tell(trial, value)


@contextlib.contextmanager
def _stoppable(study: optuna.Study) -> Iterator[Callable[[], bool]]:
    """Overrides `study.stop`, which fails outside Optuna's own loop. A sampler calls it when it has
    tried all values."""
    stops: list[None] = []
    study.stop = partial(stops.append, None)
    try:
        yield lambda: bool(stops)
    finally:
        del study.stop


def _run_trial(objective: Callable[[optuna.Trial], Any], trial: optuna.Trial) -> Any:
    study = trial.study
    trial_id = _trial_id(trial.storage, study, trial.number)
    # Each trial has a copy of the sampler, and all copies would draw the same numbers.
    study.sampler.reseed_rng()
    with _stoppable(study) as has_stopped:
        try:
            # A new object also has the parameters that an earlier attempt has drawn.
            return objective(optuna.Trial(study, trial_id))
        finally:
            if has_stopped():
                trial.storage.set_trial_system_attr(trial_id, _STOPS, True)
