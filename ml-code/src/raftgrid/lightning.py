"""Trains with Lightning::

    run = raftgrid.lightning.Rounds(model)
    loader = run.loader(DataLoader(run.shard_of(dataset), batch_size=32, shuffle=True))
    trainer = L.Trainer(max_epochs=10, callbacks=[run])
    trainer.fit(model, loader, ckpt_path=run.checkpoint)

Lightning keeps its loop, its validations and its checkpoints. The state of a shard is one more
checkpoint, in a folder of ours.
"""

from __future__ import annotations

import copy
import os
import re
import shutil
import tempfile
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from lightning.fabric.utilities.seed import pl_worker_init_function
from lightning.pytorch import Callback
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint, Timer
from lightning.pytorch.loggers.logger import DummyLogger
from lightning.pytorch.strategies import DeepSpeedStrategy, FSDPStrategy
from torch.utils.data import DataLoader, RandomSampler, SequentialSampler
from torch.utils.data.distributed import DistributedSampler

from ._script import checks
from ._tensors import torch_module
from .optimizer import Optimizer
from .pytorch import _data, _parts, _settings
from .pytorch._adoption import Adoption
from .pytorch._cursor import Cursor
from .pytorch._files import Output
from .pytorch._messages import Kind
from .pytorch._parts import Parts
from .pytorch._shard import EVERY_DEFAULT, Shard
from .pytorch._weights import Averaging

__all__ = ["Rounds"]

_CHECKPOINT = "lightning checkpoint"
_BUILD_EARLY = "make all layers before Rounds(model), and only shard them in configure_model"
_LOADER_OPTIONS = (
    "batch_size num_workers collate_fn pin_memory drop_last timeout worker_init_fn "
    "multiprocessing_context generator prefetch_factor persistent_workers"
).split()


class _Loader:
    """Has the length and the attributes of the loader that it wraps."""

    def __init__(self, loader: Any, begin: Callable[[Any], Iterator[Any]]) -> None:
        self.wrapped = loader
        self._begin = begin

    def __iter__(self) -> Iterator[Any]:
        # Lightning probes a loader with an extra `iter`, which must draw no seed.
        yield from self._begin(self.wrapped)

    def __len__(self) -> int:
        return len(self.wrapped)

    def __getattr__(self, name: str) -> Any:
        if name == "wrapped" or name.startswith("_") or name.endswith("state_dict"):
            raise AttributeError(name)
        return getattr(self.wrapped, name)


class Rounds(Shard, Callback):
    """The callback that makes `fit` one shard of a job. Without a cluster, it changes nothing.

    A validation or a checkpoint also ends a round. Only the main shard has loggers, and stops a
    training early.

    Args:
        model: the `LightningModule`, with all its layers. `configure_model` may shard them.
        every, outer, bits, delay, trained_later, named: see `raftgrid.Run`.

    Raises:
        ScriptRefused: a setting of the `Trainer` or of the job can't work. `fit` raises it too.
    """

    _OWN_PLACE = ("folder", "callbacks")

    def __init__(
        self,
        model: Any,
        *,
        every: int = EVERY_DEFAULT,
        outer: Optimizer | None = None,
        bits: int = 32,
        delay: int = 0,
        trained_later: Any = (),
        **named: Any,
    ) -> None:
        super().__init__(
            every, Averaging(outer, bits, trained_later, delay), {"model": model, **named}
        )
        self.checkpoint: str | None = None
        """Pass it to `fit` as `ckpt_path`. It is None at the first start."""
        self._cursor: Cursor | None = None
        self._global_step = 0
        """After the last batch."""
        self._has_ended_epoch = False
        self._is_resumed_epoch = False
        self._omitted_steps: list[Callable[[], None]] = []
        self._settings: list[_settings.Settings] = []
        self._is_saving = False
        self._uses_distributed_sampler = True
        self._host: Any = None
        """The `Trainer`. None before `fit`."""
        self._early_loaders: list[_Loader] = []
        """Those from before `fit`, when the strategy isn't known."""
        if self._is_in_job and all(each.is_meta for each in model.parameters()):
            self._refuse(f"the module has no weights yet: {_BUILD_EARLY}")
        self._join()
        self._shapes = _shapes(model) if self._is_in_job else {}
        if self._is_in_job:
            self._make_checkpoint_folder()

    def loader(self, loader: Any, *, use_distributed_sampler: bool = True) -> Any:
        """Wraps the loader for training, so that a new process continues with the next batch.

        Args:
            use_distributed_sampler: the setting of the `Trainer`, which no callback can read.
        """
        if not self._is_in_job:
            return loader
        self._uses_distributed_sampler = use_distributed_sampler
        if isinstance(loader, (dict, tuple)):
            self._refuse("run.loader takes one loader: join their data sets with StackDataset")
        _data.arrange_for(loader)
        if self._host is not None:
            return _Loader(self._prepare(loader), self._begin_pass)
        self._early_loaders.append(_Loader(loader, self._begin_pass))
        return self._early_loaders[-1]

    def _prepare(self, loader: Any) -> Any:
        """Does what Lightning does with a `DataLoader` that isn't wrapped."""
        if not isinstance(loader, DataLoader):
            return loader
        island = self._trainer.island
        if os.environ.get("PL_SEED_WORKERS") == "1" and loader.worker_init_fn is None:
            loader.worker_init_fn = partial(pl_worker_init_function, rank=island.rank)
        is_split = isinstance(loader.sampler, DistributedSampler) or _data.is_stream(loader.dataset)
        if island.size == 1 or is_split or not self._uses_distributed_sampler:
            return loader
        first, *others = island.gather(_data.fingerprint(loader.dataset))
        if not all(_data.are_equal(first, each) for each in others):
            self._refuse(
                "the ranks have different data sets, which a DistributedSampler would split again: "
                "write run.loader(loader, use_distributed_sampler=False)"
            )
        if type(loader.sampler) not in (RandomSampler, SequentialSampler) or not loader.batch_size:
            self._refuse("several ranks can't share this sampler: use a DistributedSampler")
        seed = int(os.environ.get("PL_GLOBAL_SEED", "0"))
        # With tensor parallelism, several ranks need the same rows.
        replicas = self._host.strategy.distributed_sampler_kwargs
        sampler = DistributedSampler(loader.dataset, seed=seed, **replicas)
        options = {name: getattr(loader, name) for name in _LOADER_OPTIONS}
        return DataLoader(loader.dataset, sampler=sampler, **options)

    def _begin_pass(self, loader: Any) -> Cursor:
        self._seed_streams(self._target["epoch"] if self._target else self._host.current_epoch)
        self._cursor = Cursor(loader, self._declared.generators)
        if self._target is not None:
            with self._refusals():
                self._cursor.seek(self._target["position"], self._target["marks"])
        return self._cursor

    def _adopt_outputs(self, adoption: Adoption, donor: Parts, own: Parts) -> Parts:
        position = f"output {_CHECKPOINT}"
        return {**super()._adopt_outputs(adoption, donor, own), position: donor[position]}

    def _make_checkpoint_folder(self) -> None:
        self._temporary = tempfile.TemporaryDirectory(prefix="raftgrid-state-")
        folder = Path(self._trainer.island.from_first(lambda: self._temporary.name))
        self._path = folder / "state.ckpt"
        self._outputs[_CHECKPOINT] = Output(folder)
        if self._target is not None:
            # With the other files, a logger would choose its next version.
            self._restore_outputs(only=_CHECKPOINT)
            self.checkpoint = str(self._path)
            warnings.filterwarnings("ignore", "You're resuming from a checkpoint that ended before")

    def _save(self, trainer: Any, position: int, marks: dict[int, Any]) -> dict[str, Any]:
        """Writes Lightning's checkpoint, and returns the place."""
        self._trainer.island.from_first(lambda: shutil.rmtree(self._path, ignore_errors=True))
        unused = [number for number, each in enumerate(trainer.optimizers) if not each.state]
        self._is_saving = True
        trainer.save_checkpoint(self._path, weights_only=False)
        self._is_saving = False
        _clear_optimizers(trainer, unused)
        with self._refusals():
            _parts.check_may_be_stored(
                self._path / "meta.pt" if self._path.is_dir() else self._path
            )
        return {
            "step": trainer.global_step,
            "epoch": trainer.current_epoch,
            "position": position,
            "marks": marks,
            "metrics": dict(trainer.callback_metrics),
            "settings": self._settings,
            "folder": str(self._folder),
            "callbacks": {
                each.state_key: each.state_dict()
                for each in trainer.callbacks
                if isinstance(each, (EarlyStopping, ModelCheckpoint))
            },
            "unused optimizers": unused,
        }

    def setup(self, trainer: Any, pl_module: Any, stage: str) -> None:
        if not self._is_in_job or stage != "fit":
            return
        if isinstance(trainer.strategy, (DeepSpeedStrategy, FSDPStrategy)):
            self._refuse(
                f"rounds don't work with {type(trainer.strategy).__name__}, which flattens the "
                f"parameters: write strategy=ModelParallelStrategy({trainer.world_size}, 1) and "
                "call fully_shard in configure_model, or use a torchrun job"
            )
        if trainer.world_size != self._trainer.island.size:
            self._refuse(f"the Trainer has {trainer.world_size} devices: use as many --processes")
        if set(pl_module.parameters()).isdisjoint(self._declared.modules["model"].parameters()):
            self._refuse("fit has another module than Rounds: pass the same one to both")
        self._check_seed(int(os.environ.get("PL_GLOBAL_SEED", "0")), "pass it to seed_everything")
        with self._refusals():
            checks.check_hooks([pl_module, *trainer.callbacks])
        self._host = trainer
        while self._early_loaders:
            loader = self._early_loaders.pop()
            loader.wrapped = self._prepare(loader.wrapped)
        if not self._may_publish():
            trainer.loggers = [DummyLogger()] if trainer.loggers else []
        if self.shard > 0:
            stoppers = (EarlyStopping, Timer)
            trainer.callbacks = [it for it in trainer.callbacks if not isinstance(it, stoppers)]

    def on_fit_start(self, trainer: Any, pl_module: Any) -> None:
        if not self._is_in_job:
            return
        if changed := _shapes(pl_module).items() ^ self._shapes.items():
            self._refuse(f"fit has changed the layer of `{min(changed)[0]}`: {_BUILD_EARLY}")
        self._trainer.island.fix_order_of_sums(trainer.strategy.model)
        self._settings = list(map(_settings.of_optimizer, trainer.optimizers))
        for number, saver in enumerate(_savers(trainer)):
            saver.dirpath = self._own_folder(str(saver.dirpath))
            self._keep_folder(f"dirpath {number}", saver.dirpath)
            if "'train_time_interval': None" not in saver.state_key and self.num_shards > 1:
                self._warn_once(
                    "a checkpoint by time has only one shard's model: write every_n_train_steps"
                )

    def on_save_checkpoint(self, trainer: Any, pl_module: Any, checkpoint: dict[str, Any]) -> None:
        """`fit` needs no hyperparameters, and refuses to load some, such as paths."""
        for key in list(checkpoint) if self._is_saving else ():
            if key.endswith(("hyper_parameters", "hparams_type")):
                del checkpoint[key]

    def on_load_checkpoint(self, trainer: Any, pl_module: Any, checkpoint: dict[str, Any]) -> None:
        """Each attempt has another folder, in which `ModelCheckpoint` would forget its best."""
        if self._target is None:
            return
        # The checkpoint may be that of a donor.
        checkpoint["callbacks"].update(copy.deepcopy(self._target["callbacks"]))
        for saver in _savers(trainer):
            saver.dirpath = self._own_folder(str(saver.dirpath))
            if state := checkpoint["callbacks"].get(saver.state_key):
                self._keep_dirpath(saver, state["dirpath"])
                state.update(_moved(state, state["dirpath"], saver.dirpath))

    def _keep_dirpath(self, saver: Any, stored: str) -> None:
        """Many scripts put the time into it. Inside of an output of the job, the old checkpoints
        come back under their old name."""
        assert self._rounds is not None and self._target is not None
        old = self._folder / os.path.relpath(stored, self._target["folder"])
        if (
            self._rounds.is_same_script
            and self._is_in_output(old)
            and self._is_in_output(saver.dirpath)
        ):
            saver.dirpath = str(old)

    def on_train_start(self, trainer: Any, pl_module: Any) -> None:
        if not self._is_in_job:
            return
        if not isinstance(trainer.train_dataloader, _Loader):
            self._refuse("Lightning can't resume its loader: pass run.loader(loader) to fit")
        if trainer.global_step != (self._target["step"] if self._target else self._global_step):
            self._refuse(
                f"fit begins at step {trainer.global_step}, which isn't that of the job: "
                "call trainer.fit(..., ckpt_path=run.checkpoint), and only once"
            )
        self._global_step = trainer.global_step
        self._declared.values.begin_loop()
        if self._target is not None:
            self._resume(trainer, self._target)

    def _resume(self, trainer: Any, place: dict[str, Any]) -> None:
        self._is_resumed_epoch = True
        trainer.callback_metrics.update(place["metrics"])
        _clear_optimizers(trainer, place["unused optimizers"])
        schedulers = [config.scheduler for config in trainer.lr_scheduler_configs]
        for optimizer, old, new in zip(trainer.optimizers, place["settings"], self._settings):
            _settings.apply_changes(optimizer, old, new, schedulers)

    def on_train_epoch_start(self, trainer: Any, pl_module: Any) -> None:
        self._has_ended_epoch = False
        self._is_resumed_epoch = False
        self._step_omitted_schedulers()

    def on_train_batch_start(self, trainer: Any, pl_module: Any, batch: Any, index: int) -> None:
        """Here the validation, the checkpoints and the hooks of the last round are done."""
        if self._target is not None:
            if self._is_resumed_epoch:
                self._repeat_start_of_epoch(trainer, pl_module)
            # The state behind a finished training is from before this batch was fetched.
            self._arrive(with_generators=self._is_resumed_epoch)
        if self._cursor and self._needs_state() and index % trainer.accumulate_grad_batches == 0:
            place = self._save(trainer, index, self._cursor.marks(with_next=False))
            self._keep(self._capture(place, with_model=True))

    def _repeat_start_of_epoch(self, trainer: Any, pl_module: Any) -> None:
        """Lightning omits these hooks in an epoch that it resumes. They may set attributes that no
        checkpoint has, as `GradientAccumulationScheduler` does."""
        for callback in trainer.callbacks:
            if callback is not self and not callback.state_dict():
                callback.on_train_epoch_start(trainer, pl_module)
        pl_module.on_train_epoch_start()

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        has_stepped = trainer.global_step != self._global_step
        self._updates += has_stepped
        self._merge_if_due()
        trainer.should_stop = trainer.should_stop or self._has_ended
        self._global_step = trainer.global_step
        if 0 <= trainer.max_steps <= trainer.global_step:
            self._end_epoch(trainer, Kind.END)
        elif trainer.is_last_batch:
            self._end_epoch(trainer, Kind.EPOCH)
        elif has_stepped and _saves_at_this_step(trainer):
            self._end_round(trainer, Kind.EVALUATION)
        elif self._updates >= self._every:
            self._end_round(trainer, Kind.STEPS)

    def on_validation_start(self, trainer: Any, pl_module: Any) -> None:
        if self._has_own_model:
            self._end_round(trainer, Kind.EVALUATION)

    def on_train_epoch_end(self, trainer: Any, pl_module: Any) -> None:
        if trainer.should_stop and self._has_own_model:
            self._end_round(trainer, Kind.EVALUATION)
        elif not trainer.should_stop and not self._has_ended_epoch:
            self._end_epoch(trainer, Kind.EPOCH)
        # Lightning omits this step in an epoch that it has resumed.
        for config in trainer.lr_scheduler_configs if self._is_resumed_epoch else ():
            is_due = (
                config.interval == "epoch" and (trainer.current_epoch + 1) % config.frequency == 0
            )
            metric = trainer.callback_metrics.get(config.monitor)
            if is_due and config.reduce_on_plateau and metric is not None:
                self._omitted_steps.append(
                    partial(pl_module.lr_scheduler_step, config.scheduler, metric)
                )

    def on_train_end(self, trainer: Any, pl_module: Any) -> None:
        self._step_omitted_schedulers()
        if self._cursor is not None:
            marks = self._cursor.marks()
            self._keep_final(self._save(trainer, 0, {0: marks[max(marks)]}))

    def on_fit_end(self, trainer: Any, pl_module: Any) -> None:
        if self._target is not None:  # a finished training was resumed without more epochs
            self._arrive()

    def _step_omitted_schedulers(self) -> None:
        while self._omitted_steps:
            self._omitted_steps.pop(0)()

    def _end_epoch(self, trainer: Any, kind: Kind) -> None:
        self._has_ended_epoch = True
        self._end_round(trainer, kind)

    def _end_round(self, trainer: Any, kind: Kind) -> None:
        if not self._is_in_job:
            return
        self.record(**trainer.callback_metrics)
        self._average(kind)
        trainer.should_stop = trainer.should_stop or self._has_ended


def _clear_optimizers(trainer: Any, numbers: list[int]) -> None:
    """A distributed checkpoint makes one step with an optimizer that has no state yet. Adam would
    count that step."""
    for number in numbers:
        trainer.optimizers[number].state.clear()


def _shapes(module: Any) -> dict[str, tuple[int, ...]]:
    return {name: tuple(each.shape) for name, each in torch_module.all_parameters(module).items()}


def _savers(trainer: Any) -> list[Any]:
    return [each for each in trainer.callbacks if isinstance(each, ModelCheckpoint)]


def _saves_at_this_step(trainer: Any) -> bool:
    """Only the key of its state tells the interval of a `ModelCheckpoint`."""
    keys = " ".join(saver.state_key for saver in _savers(trainer))
    intervals = map(int, re.findall(r"'every_n_train_steps': (\d+)", keys))
    return any(interval and trainer.global_step % interval == 0 for interval in intervals)


def _moved(value: Any, old: str, new: str) -> Any:
    """Replaces a folder in all paths of a state."""
    if isinstance(value, dict):
        return {_moved(key, old, new): _moved(item, old, new) for key, item in value.items()}
    if isinstance(value, str) and value.startswith(old):
        return new + value.removeprefix(old)
    return value
