"""Callbacks with which `Trainer` and Lightning save at a notice, and then end.

While a rank can do that, it has a file `saves-PID`. The launcher then creates the file `notice`
instead of sending it SIGTERM. The ranks get their notices at different times, so they agree on a
step through the store of their process group.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import signal
import sys
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch.distributed as dist

FOLDER = Path(__file__).parents[1]
NOTICE = FOLDER / "notice"
AGREEMENT_S = 1.0
"""How long a rank waits at a step for the notices of the others."""
POLL_S = 0.005
STORE_TIMEOUT = timedelta(seconds=10)


class Notices:
    def __init__(self) -> None:
        self._is_expecting = False
        self._store: dist.Store | None = None

    def expect(self) -> None:
        """A script with its own handler keeps its signal."""
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            with contextlib.suppress(OSError):
                self._marker().touch()
                self._is_expecting = True

    def stop_expecting(self) -> None:
        if self._is_expecting:
            self._is_expecting = False
            self._marker().unlink(missing_ok=True)
            if NOTICE.exists():
                signal.raise_signal(signal.SIGTERM)

    def must_save(self, step: int) -> bool:
        """Returns true at the same step in all ranks."""
        return self._is_expecting and NOTICE.exists() and self._agree(step)

    def end(self) -> None:
        self._is_expecting = False
        if dist.is_initialized():
            dist.barrier()
        sys.exit(128 + signal.SIGTERM)

    def _marker(self) -> Path:
        return FOLDER / f"saves-{os.getpid()}"

    def _agree(self, step: int) -> bool:
        if not dist.is_initialized():
            return True
        if self._store is None:
            address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
            self._store = dist.TCPStore(*address, timeout=STORE_TIMEOUT)
        key = f"raftgrid/notice/{step}"
        deadline = time.monotonic() + AGREEMENT_S
        arrived = self._store.add(key, 1)
        while arrived < dist.get_world_size() and time.monotonic() < deadline:
            time.sleep(POLL_S)
            arrived = self._store.add(key, 0)
        # The first rank decides for all, also for one that comes just too late.
        verdict = "save" if arrived == dist.get_world_size() else "go on"
        return bool(self._store.compare_set(f"{key}/verdict", "", verdict) == b"save")


def for_transformers() -> type:
    base: Any = importlib.import_module("transformers.trainer_callback").TrainerCallback

    class SaveAtNotice(base):
        def __init__(self) -> None:
            self._notices = Notices()
            self._is_ending = False

        def on_train_begin(self, args: Any, *_: Any, **__: Any) -> None:
            if args.save_strategy != "no" and not args.save_only_model:
                self._notices.expect()

        def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
            if self._notices.must_save(state.global_step):
                self._is_ending = True
                control.should_save = True

        def on_save(self, *_: Any, **__: Any) -> None:
            if self._is_ending:
                self._notices.end()

        def on_train_end(self, *_: Any, **__: Any) -> None:
            self._notices.stop_expecting()

    return SaveAtNotice


class LightningHooks:
    def __init__(self) -> None:
        self._notices = Notices()
        self._step = 0

    def on_fit_start(self, trainer: Any, _: Any) -> None:
        """Lightning sets its own handler later."""
        if _saver_within_epochs(trainer):
            self._notices.expect()

    def on_train_batch_start(self, trainer: Any, *_: Any) -> None:
        self._step = trainer.global_step

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        # A checkpoint has no accumulated gradients.
        if trainer.global_step != self._step and self._notices.must_save(trainer.global_step):
            path = _path(trainer, _saver_within_epochs(trainer))
            trainer.save_checkpoint(path, weights_only=False)
            self._notices.end()

    def on_train_end(self, *_: Any) -> None:
        self._notices.stop_expecting()


def _saver_within_epochs(trainer: Any) -> Any:
    """After a save within an epoch, Lightning reads that epoch's data from their start again. So
    only a script that makes such saves itself gets one more."""
    for saver in trainer.checkpoint_callbacks:
        if getattr(saver, "every_n_epochs", 1) == 0 and not saver.save_weights_only:
            if saver.save_top_k != 0 or saver.save_last:
                return saver
    return None


def _path(trainer: Any, saver: Any) -> str:
    """Returns the name that the script looks for, but never that of its best model."""
    if saver.save_last is True:
        last = saver.format_checkpoint_name({}, saver.CHECKPOINT_NAME_LAST)
        return str(saver.last_model_path or last)
    if saver.monitor is None:
        place = {"epoch": trainer.current_epoch, "step": trainer.global_step}
        return str(saver.format_checkpoint_name({**trainer.callback_metrics, **place}))
    name = f"epoch={trainer.current_epoch}-step={trainer.global_step}{saver.FILE_EXTENSION}"
    return os.path.join(saver.dirpath, name)


def _for_package(package: str) -> Any:
    base = importlib.import_module(f"{package}.callbacks").Callback
    return type("SaveAtNotice", (LightningHooks, base), {})()


def for_lightning() -> Any:
    return _for_package("lightning.pytorch")


def for_pytorch_lightning() -> Any:
    return _for_package("pytorch_lightning")
