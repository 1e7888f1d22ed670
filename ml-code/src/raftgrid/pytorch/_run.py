"""`raftgrid.Run`: a plain PyTorch loop as one shard of a job."""

from __future__ import annotations

import os
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import (
    Any,
    TypeVar,
)

from .._common.limits import EMPTY_LOOPS_MAX
from .._script import checks
from .._trainer.backend import BatchSpan
from ..optimizer import Optimizer
from . import _data, _generators, _messages, _own_resume
from ._adoption import Adoption
from ._counters import Counters, Numbers
from ._cursor import Cursor
from ._files import OtherFiles
from ._first_use import FirstUse
from ._job_seed import JobSeed
from ._messages import Kind, Message
from ._parts import Parts
from ._shard import EVERY_DEFAULT, Shard
from ._weights import Averaging

T = TypeVar("T")
_Path = tuple[int, ...]
"""Names a loop or an epoch: (0, 3) is epoch 3 of the script's first loop, and (0, 3, 1) is the
second loop in that epoch."""
_OTHER_FILES = "/other files"
"""No output has this name."""


@dataclass
class _Scope:
    """The whole script, or one epoch. A new process runs its code again, up to the stored state."""

    path: _Path = ()
    epochs: int = 0
    """How many its loop has."""
    generators: _generators.States = field(default_factory=dict)
    """At its start."""
    means: list[float] = field(default_factory=list)
    """What `Run.mean` has returned, outside of the loops in it."""
    loops: int = 0
    """How many have begun in it."""


class _Loop(Iterable[T]):
    """Has the length and the attributes of its loader, so a function can take it in its place."""

    def __init__(self, items: Any, begin: Callable[[], Iterator[T]]) -> None:
        self._items = items
        self._begin = begin

    def __iter__(self) -> Iterator[T]:
        return self._begin()

    def __len__(self) -> int:
        return len(self._items)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._items, name)


class Run(Shard):
    """Makes a loop one shard of a job, and restores all that it is given after a crash::

        run = raftgrid.Run(model, optimizer, scheduler=scheduler)
        loader = DataLoader(run.shard_of(dataset), batch_size=32, shuffle=True)
        for epoch in run.epochs(10):
            for batch in run.batches(loader):
                ...
            validate(model)  # has the job's model

    The shards train on their own, and then average their models. With one shard, and without a
    cluster, the script keeps the bits that it has without these lines.

    Source: Stich, "Local SGD Converges Fast and Communicates Little", 2019, arXiv:1805.09767.

    Args:
        model: a module on its device, or a list of modules or tensors.
        objects, named: all else that the loop changes. Modules, tensors and the parameters of
            optimizers are averaged. Optimizers, random generators and other objects with
            `state_dict` and `load_state_dict` belong to the shard.
        every: updates between two syncs. An update is a batch with a step of a given optimizer, or
            any batch if there is none.
        outer: makes the next model from the shards' mean change, such as `raftgrid.DiLoCo()`. The
            default is the mean of their models, weighted by their updates.
        bits: 32, 16, 8 or 4 for each weight in a sync.
        delay: updates that a shard makes during a sync, from 0 to `every` - 1. It then takes the
            mean of its own model and the job's. The bits don't depend on how long the sync takes.
            Source: Douillard et al., "Streaming DiLoCo", 2025, arXiv:2501.18512.
        trained_later: layers or parameters of `model` that are frozen now, and change later.

    Raises:
        ScriptRefused: an argument or a setting of the job can't work. The job isn't retried. The
            loops, `sync` and `mean` raise it too, as when the weights aren't finite.
        SystemExit: the task must stop. The same methods raise it.
    """

    def __init__(
        self,
        model: Any,
        *objects: Any,
        every: int = EVERY_DEFAULT,
        outer: Optimizer | None = None,
        bits: int = 32,
        delay: int = 0,
        trained_later: Any = (),
        **named: Any,
    ) -> None:
        numbered = {f"argument_{number}": each for number, each in enumerate(objects, 2)}
        declared = {"model": model, **numbered, **named}
        super().__init__(every, Averaging(outer, bits, trained_later, delay), declared)
        self.position = 0
        """The number of the current batch in its loop, from 0. Unlike `enumerate`, it is right
        after a crash."""
        self._scopes = [_Scope()]
        self._cursor: Cursor | None = None
        """Of the current loop over batches."""
        self._pending_state: Parts | None = None
        """From before the current batch. If the loop ends there, a new process would find it empty,
        and its variables undefined."""
        self._end_of_loop: dict[str, Any] | None = None
        """The place at which a loop has run to its end, until the next one begins."""
        self._loops_after_end = 0
        self._pass = BatchSpan("", 0, 0)
        """The batches that the newest loop has used."""
        self._counters = Counters(self._declared)
        self._has_stepped = False
        """In the current batch."""
        self._has_unsynced_batches = False
        self._has_left_loop = False
        """Early, and without a sync so far."""
        self._first_use: FirstUse | None = None
        self._has_synced_for_left_loop = False
        """And no loop or epoch has begun since."""
        self._job_seed: JobSeed | None = None
        """None before the first loop."""
        self._own_resume: _own_resume.OwnResume | None = None
        self._other_files: OtherFiles | None = None
        self._loader_generators = _generators.OfLoaders()
        self._declared.add(_generators.LOADERS, self._loader_generators)
        self._watch(self._declared.optimizers)
        if self._is_in_job:
            self._begin_job()

    def _begin_job(self) -> None:
        with self._refusals():
            checks.check_loops()
            self._own_resume = _own_resume.OwnResume(self._declared.as_one_module())
        self._declared.add("own resume", self._own_resume)
        if folder := os.environ.get("RAFTGRID_KEPT_FOLDER"):
            self._other_files = OtherFiles(Path(folder), [it.root for it in self._outputs.values()])
            self._outputs[_OTHER_FILES] = self._other_files
        self._join()
        if self._target is not None:
            self._restore()
            self._own_resume.note_restored()

    def declare(self, **named: Any) -> None:
        """Adds objects that are made after the `Run`, such as a scheduler that needs `len(loader)`,
        or the optimizer of a second phase. They are restored where the loop goes on.

        Raises:
            ScriptRefused: one of them is a module or a tensor, or has no state.
        """
        known = len(self._declared.optimizers)
        for name, value in named.items():
            with self._refusals():
                self._declared.add_later(name, value)
        self._watch(self._declared.optimizers[known:])

    def epochs(self, count: int) -> Iterable[int]:
        """Like `range(count)`. After a crash, it begins with the epoch of the stored state."""
        if not hasattr(count, "__index__"):
            self._refuse("run.epochs takes the number of all epochs: write run.epochs(10)")
        return _Loop(range(count), lambda: self._epochs(count))

    def batches(self, loader: Iterable[T]) -> Iterable[T]:
        """Yields the items of any iterable, such as a `DataLoader`, a `zip` or `range(steps)`.

        It syncs between two of them, and waits for all shards after the last one. If the script
        leaves the loop early, it syncs before the model is used again. After a crash, it loads and
        drops the items that the stored state has used.
        """
        _data.arrange_for(loader)
        return _Loop(loader, lambda: self._batches(loader))

    def sync(self) -> None:
        """Replaces the model by the job's next one. Call it on all shards: before an evaluation or
        a save inside the loop over batches. With several ranks, also call it after a `break`."""
        # Only the shards that have used their model since the `break` have synced for it.
        was_done = self._has_synced_for_left_loop
        self._has_synced_for_left_loop = False
        if was_done and self._rounds is not None and self._rounds.has_weights_of_job():
            return
        if self._target is None:
            self._has_unsynced_batches = True
            self._sync(Kind.EVALUATION)
            if self._end_of_loop is not None:
                self._keep_final(self._end_of_loop)

    def mean(self, value: Any) -> float:
        """Returns the mean of a number over all shards and ranks, for a common decision. All must
        call it at the same place. It takes a round. It leaves the model alone, except that it
        ends the delay of the last sync."""
        self._sync_left_loop()
        means = self._scopes[-1].means
        if self._target is not None:
            recorded = self._stored_scope(len(self._scopes) - 1).means
            mean = recorded[len(means)] if len(means) < len(recorded) else float(value)
        else:
            of_ranks = self._trainer.island.gather(float(value))
            messages = self._exchange(Message(Kind.MEAN, value=sum(of_ranks) / len(of_ranks)))
            mean = sum(each.value for each in messages) / len(messages)
        if self._cursor is None:
            means.append(mean)
        return mean

    def _epochs(self, count: int) -> Iterator[int]:
        loop = self._begin_loop()
        if loop is None:
            return
        depth = len(self._scopes)
        values = self._declared.values
        before_loop = values.begin_loop()
        try:
            for epoch in range(self._first_epoch(count), count):
                self._begin_epoch(depth, (*loop, epoch), count)
                if self._needs_state():
                    self._keep(self._capture(self._place(self._scopes[-1].path), with_model=True))
                self._note_progress()
                try:
                    yield epoch
                except GeneratorExit:
                    self._has_unsynced_batches |= self._scopes[-1].loops == 0
                    self._leave_loop()
                    raise
                values.end_iteration(before_loop)
                self._end_epoch()
                if self._has_ended:
                    return
            self._begin_epoch(depth, (*loop, count), count)
            self._end_loop(self._place(self._scopes[-1].path))
        finally:
            values.end_iteration(before_loop)
            del self._scopes[depth:]

    def _end_loop(self, place: dict[str, Any]) -> None:
        self._end_of_loop = place
        self._keep_final(place)

    def _first_epoch(self, count: int) -> int:
        if self._target is None or self._rounds is None:
            return 0
        stored = self._stored_scope(len(self._scopes))
        epoch = stored.path[-1]
        if epoch > count or (self._rounds.is_same_script and stored.epochs != count):
            self._refuse(
                f"the stored state is in epoch {epoch} of {stored.epochs}, but the loop now has "
                f"{count}: pass the number of all epochs, and remove the script's own resume"
            )
        return epoch

    def _begin_epoch(self, depth: int, path: _Path, count: int) -> None:
        generators = self._declared.generators
        if self._target is not None and self._target["path"] == path:
            self._arrive()
        elif self._target is not None:
            _generators.restore(self._stored_scope(depth).generators, generators)
        self._scopes[depth:] = [_Scope(path, count, _generators.capture(generators))]
        self._has_stepped = False

    def _end_epoch(self) -> None:
        if self._target is not None:
            self._refuse_other_loops()
        # Its code has trained without `batches`, or has left them early.
        self._has_unsynced_batches |= self._scopes[-1].loops == 0
        # The shards that haven't used their model since a `break` wait for the others here.
        if self._lacks_last_sync or self._has_synced_for_left_loop:
            self._sync(Kind.EPOCH)

    def _note_progress(self) -> None:
        self._has_synced_for_left_loop = False
        if self._failures is not None:
            self._failures.note_progress()

    def _leave_loop(self) -> None:
        """The script has left a loop early, perhaps by an exception. See `_first_use`."""
        if self._rounds is None or self._has_left_loop or not self._lacks_last_sync:
            return
        self._has_left_loop = True
        is_mean = self._averaging.outer is None and self._averaging.bits == 32
        keeps_model = self.num_shards == 1 and is_mean
        if self._trainer.island.size == 1 or not keeps_model:
            self._first_use = FirstUse(self._rounds.weights.tensors(), self._on_first_use)

    def _on_first_use(self) -> bool:
        if self._is_ending_badly():
            return False
        if self._trainer.island.size > 1:  # the other ranks may not use theirs
            self._refuse("the script uses its model after a break: call run.sync() on all ranks")
        self._sync_left_loop()
        return True

    def _sync_left_loop(self) -> None:
        if self._has_left_loop:
            self._sync(Kind.EVALUATION)
            self._has_synced_for_left_loop = True

    @property
    def _lacks_last_sync(self) -> bool:
        return self._has_unsynced_batches or self._has_own_model

    def _make_last_sync(self) -> None:
        self._sync(Kind.EVALUATION)

    def _stop_watching(self) -> None:
        if self._first_use is not None:
            self._first_use.cancel()
            self._first_use = None

    def _batches(self, loader: Any) -> Iterator[Any]:
        loop = self._begin_loop()
        if loop is None:
            self._skip_pass()
            return
        before_loop = self._declared.values.begin_loop()
        cursor = self._open(loader, loop)
        self._cursor = cursor
        try:
            pace = yield from self._train(cursor, loop, _length(loader))
        except GeneratorExit:
            if self._cursor is cursor:
                self._leave_loop()
            raise
        finally:
            if self._rounds is not None:
                self._rounds.await_push()
            self._declared.values.end_iteration(before_loop)
            if self._cursor is cursor:
                self._cursor = None
                self._pending_state = None
        self._end_step(Kind.EPOCH, cursor, pace)
        if len(self._scopes) == 1 and self._own_resume is not None:
            self._own_resume.note_end_of_pass()
            self._end_loop(self._place(loop, cursor))

    def _skip_pass(self) -> None:
        if self._target is None or self._own_resume is None:
            return
        is_first_loop = len(self._scopes) == 1 and self._scopes[0].loops == 1
        if is_first_loop:
            with self._refusals():
                self._own_resume.check()

    def _open(self, loader: Any, loop: _Path) -> Cursor:
        assert self._job_seed is not None
        self._job_seed.apply_to_loader(loader)
        self._seed_streams(*loop)
        cursor = Cursor(loader, self._declared.generators)
        self._loader_generators.attach(loop[-1], loader)
        batch_size = getattr(_generators.unwrapped(loader), "batch_size", None)
        self._pass = BatchSpan(_name(loop), 0, 0, 0, batch_size if type(batch_size) is int else 0)
        self._synced_position = 0
        if self._target is not None:
            if self._target["path"] != loop:
                self._refuse_other_loops()
            with self._refusals():
                cursor.seek(self._target["position"], self._target["marks"])
            self._check_first_step(cursor, self._target["first number"])
            self._arrive()
        return cursor

    def _check_first_step(self, cursor: Cursor, stored: int | None) -> None:
        if stored is not None and cursor.first_number != stored:
            self._refuse(
                f"the loop began at step {stored}, but now begins at {cursor.first_number}. "
                "run.batches would skip the finished steps again: remove the script's own resume"
            )

    def _train(
        self, cursor: Cursor, loop: _Path, length: int | None
    ) -> Generator[Any, None, Message | None]:
        """Returns a pace if the pass ends early."""
        has_synced = False
        while not self._has_ended:
            state = None
            if self._needs_state() and cursor.fetched != length:
                state = self._capture(self._place(loop, cursor), with_model=not has_synced)
            if self._is_elastic and not self._updates:
                self._counters.mark()
            try:
                batch = next(cursor)
            except StopIteration:
                return None
            self._pending_state = state
            self.position = cursor.fetched - 1
            self._pass = self._pass._replace(used=cursor.fetched)
            self._has_stepped = False
            self._has_unsynced_batches = True
            self._note_progress()
            yield batch
            if self._cursor is not cursor:
                self._refuse(
                    "two loops over run.batches overlap: write run.batches(zip(a, b)), "
                    "and use a plain loop for an evaluation"
                )
            self._keep_pending_state()
            if not self._declared.optimizers:
                self._updates += 1
            if self._is_elastic:
                self._counters.observe()
            self._merge_if_due()
            is_last = cursor.fetched == length
            is_due = self._updates >= self._every
            pace = None if is_last or is_due else self._pace(cursor, length)
            if pace is not None and pace.kind is Kind.EPOCH:
                return pace
            has_synced = pace is not None or (is_due and not is_last)
            if has_synced:
                self._end_step(Kind.STEPS, cursor, pace)
        return None

    def _end_step(self, kind: Kind, cursor: Cursor, pace: Message | None) -> None:
        """pace: of a shard that is ahead. This one then skips to its position."""
        if pace is None:
            self._sync(kind, counters=self._changed_counters())
            return
        self._warn_once(
            "this trainer is behind the others, so it skips batches: "
            "count them with run.position or in run.state, and not with enumerate"
        )
        self._sync(kind, pace.position - cursor.fetched, pace.counters)
        cursor.skip_to(pace.position)
        self._counters.load(pace.counters or {})

    def _pace(self, cursor: Cursor, length: int | None) -> Message | None:
        """Returns the message of a shard that is ahead, if this step must end early."""
        has_updated = self._updates > 0 and (self._has_stepped or not self._declared.optimizers)
        if self._rounds is None or not self._is_elastic or not has_updated or self._awaits_merge:
            return None
        first = self._synced_position
        share_of_pass = (cursor.fetched - first) / max(length - first, 1) if length else 0.0
        pace = self._rounds.pace(self._updates, max(self._updates / self._every, share_of_pass))
        can_skip = pace is not None and pace.counters is not None and pace.position > cursor.fetched
        return pace if can_skip else None

    def _changed_counters(self) -> Numbers | None:
        if not self._is_elastic:
            return None
        counters = self._counters.changed()
        if counters is None:
            self._warn_once(
                "rounds wait for slow trainers, because each step changes too many numbers "
                "of schedulers and of run.state"
            )
        return counters

    def _counter_starts(self) -> int | None:
        """After the first round, sums such as that of the tokens may differ between the shards."""
        is_first_round = self._rounds is not None and self._rounds.state_round == 0
        return self._counters.starts() if self._is_elastic and is_first_round else None

    def _keep_pending_state(self) -> None:
        if self._pending_state is not None:
            self._keep(self._pending_state)
            self._pending_state = None

    def _merge(self) -> None:
        """Each sync begins here, so its gradient can name the state of this round."""
        self._keep_pending_state()
        super()._merge()

    def _watch(self, optimizers: list[Any]) -> None:
        for optimizer in optimizers:
            # Accelerate wraps optimizers.
            getattr(optimizer, "optimizer", optimizer).register_step_post_hook(self._count_update)

    def _count_update(self, *_: Any) -> None:
        if not self._has_stepped:
            self._has_stepped = True
            self._updates += 1

    def _sync(self, kind: Kind, skipped: int = 0, counters: Numbers | None = None) -> None:
        self._stop_watching()
        self._check_schedulers()
        self._has_left_loop = False
        self._has_synced_for_left_loop = False
        # A batch can change the model without an optimizer, as that of a batch norm does.
        has_no_update = self._has_unsynced_batches and not self._updates
        self._updates += has_no_update
        self._has_unsynced_batches = False
        self._has_stepped = False
        first = self._synced_position
        used = max(self._pass.used - first, 0)
        span = self._pass._replace(first=first, used=used, skipped=skipped)
        messages = self._average(
            kind,
            span,
            epoch=self._scopes[-1].path,
            counters=counters,
            counter_starts=None if skipped else self._counter_starts(),
        )
        own = _messages.of_shard(messages, self.shard)
        has_changed = len(messages) > 1 and own is not None and bool(own.change)
        if has_no_update and has_changed and self._declared.optimizers:
            self._warn_once(
                "the weights change without a step of the given optimizers, so `every` doesn't "
                "count: pass a new optimizer to run.declare"
            )

    def _check_schedulers(self) -> None:
        """It waits for the first sync, because the script may declare them in its loop."""
        if self._rounds is None or self._rounds.round > 0 or self._declared.has_scheduler():
            return
        groups = [group for each in self._declared.optimizers for group in each.param_groups]
        with self._refusals():
            checks.check_has_no_scheduler(any("initial_lr" in group for group in groups))

    def _begin_loop(self) -> _Path | None:
        """Returns None if the loop is empty: the job or the stored state is behind it."""
        self._sync_left_loop()
        if self._job_seed is None:
            self._begin_first_loop()
        if self._fingerprint is None:
            self._fingerprint = []  # data that are made inside of a loop may change
        if self._has_ended:
            self._count_empty_loop()
        self._end_of_loop = None
        scope = self._scopes[-1]
        loop = (*scope.path, scope.loops)
        scope.loops += 1
        is_behind = self._target is not None and self._target["path"][: len(loop)] != loop
        return None if is_behind or self._has_ended else loop

    def _begin_first_loop(self) -> None:
        self._job_seed = JobSeed(self._trainer.backend.info.seed if self._is_in_job else 0)
        self._job_seed.apply_to_loop(self._declared.generators)
        if self._own_resume is not None:
            self._own_resume.note_first_loop()
        if self._other_files is not None:
            self._other_files.begin_loop()

    def _count_empty_loop(self) -> None:
        """A `while` around `batches` would never end."""
        self._loops_after_end += 1
        if self.shard > 0:
            raise SystemExit(0)
        if self._loops_after_end > EMPTY_LOOPS_MAX:
            self._refuse("the job has ended, but the outer loop goes on: loop over run.epochs")

    def _place(self, path: _Path, cursor: Cursor | None = None) -> dict[str, Any]:
        return {
            "path": path,
            "scopes": [vars(scope) for scope in self._scopes],
            "position": cursor.fetched if cursor else 0,
            "marks": cursor.marks() if cursor else {},
            "first number": cursor.first_number if cursor else None,
        }

    def _adopt_place(self, adoption: Adoption, place: dict[str, Any], own: dict[str, Any]) -> None:
        is_same_pass = own.get("path") == place["path"]
        place["marks"] = adoption.marks(place["marks"], own["marks"] if is_same_pass else {})
        known = {scope["path"]: scope["generators"] for scope in own.get("scopes", ())}
        for scope in place["scopes"]:
            path = scope["path"]
            scope["generators"] = known.get(path) or adoption.reseeded(scope["generators"], path)

    def _stored_scope(self, depth: int) -> _Scope:
        assert self._target is not None
        if depth >= len(self._target["scopes"]):
            self._refuse_other_loops()
        return _Scope(**self._target["scopes"][depth])

    def _refuse_other_loops(self) -> None:
        self._refuse(
            "the script has other loops than its stored state: "
            "call run.epochs and run.batches in the same order at each start"
        )


def _name(loop: _Path) -> str:
    """Names a loop over batches for the audit."""
    epochs = ".".join(map(str, loop[1:-1:2]))
    if not epochs:
        return f"pass {loop[0]}"
    return f"epoch {epochs}" + (f", pass {loop[-1]}" if loop[-1] else "")


def _length(loader: Any) -> int | None:
    try:
        return len(loader)
    except TypeError:
        return None
