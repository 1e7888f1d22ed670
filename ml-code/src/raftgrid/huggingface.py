"""Trains with the `Trainer` of Transformers, or a subclass such as those of TRL::

    run = raftgrid.huggingface.attach(trainer)
    trainer.train(resume_from_checkpoint=run.checkpoint)

The `Trainer` keeps its loop, its evaluations and its checkpoints. Our state is none of these
checkpoints, so it changes neither the best model nor their rotation (decision 0071).
"""

from __future__ import annotations

import dataclasses
import json
import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from accelerate.utils import save_fsdp_model
from transformers import TrainerCallback
from transformers.distributed.fsdp import get_fsdp_ckpt_kwargs
from transformers.integrations import get_reporting_integration_callbacks
from transformers.trainer import TRAINER_STATE_NAME
from transformers.trainer_callback import ExportableState
from transformers.trainer_utils import has_length

from ._script import checks
from .optimizer import Optimizer
from .pytorch._cursor import Cursor
from .pytorch._messages import Kind
from .pytorch._shard import EVERY_DEFAULT, Shard
from .pytorch._weights import Averaging

__all__ = ["TrainerRun", "attach"]


def attach(
    trainer: Any,
    *,
    every: int = EVERY_DEFAULT,
    outer: Optimizer | None = None,
    bits: int = 32,
    delay: int = 0,
    trained_later: Any = (),
    split: bool = True,
    **named: Any,
) -> TrainerRun:
    """Makes a `Trainer` one shard of a job. Call it right before `train`. Without a cluster, it
    leaves the `Trainer` as it is.

    Args:
        split: False if `train_dataset` has only this shard's rows already, as at a site.
        every, outer, bits, delay, trained_later, named: see `raftgrid.Run`. An evaluation or a
            save also ends a round.

    Raises:
        ScriptRefused: a setting of the `Trainer` or of the job can't work.
    """
    return TrainerRun(trainer, every, Averaging(outer, bits, trained_later, delay), split, named)


class TrainerRun(Shard, TrainerCallback):
    """What `attach` returns. Only the main shard reports to trackers, pushes to the Hub, and stops
    a training early."""

    _OWN_PLACE = ("output_dir", "callbacks")

    def __init__(
        self, trainer: Any, every: int, averaging: Averaging, split: bool, named: dict[str, Any]
    ) -> None:
        if getattr(trainer.args, "sync_ref_model", False):  # TRL then changes it like an average
            named = {"ref_model": trainer.ref_model, **named}
        super().__init__(every, averaging, {"model": trainer.model, **named})
        self.checkpoint: str | None = None
        """Pass it to `train` as `resume_from_checkpoint`. It is None at the first start."""
        self._host = trainer
        self._loader: Any = None
        self._cursor: Cursor | None = None
        """None before the first batch of an epoch."""
        self._skipped_batches = 0
        self._epoch = -1
        """Counts the passes over a stream, which a resumed `Trainer` forgets."""
        self._is_model_synced = False
        """Whether no evaluation and no update has run since the last sync."""
        if self._is_in_job:
            self._check_settings()
            self._attach(split)

    def _check_settings(self) -> None:
        host = self._host
        unsupported = {
            "deepspeed": host.is_deepspeed_enabled,
            "model_init": host.model_init is not None,
            "auto_find_batch_size": host.args.auto_find_batch_size,
            "ignore_data_skip": host.args.ignore_data_skip,
        }
        for name, is_set in unsupported.items():
            if is_set:
                self._refuse(f"rounds don't work with {name}: remove it, or use a torchrun job")
        has_flat_parameters = host.is_fsdp_enabled and not host.accelerator.is_fsdp2
        if has_flat_parameters or host.is_fsdp_xla_enabled:
            self._refuse(
                'rounds need version 2 of FSDP: write fsdp_config={"version": 2}, '
                "or use a torchrun job"
            )

    def _attach(self, split: bool) -> None:
        host = self._host
        if host.is_fsdp_enabled:
            self._shard_model()
        # It may have parameters that the model lacks, such as those of a loss.
        host.create_optimizer()
        self._declared.add("optimizer", host.optimizer)
        self._join()
        if split:
            host.train_dataset = self._split(host.train_dataset)
        host.args.output_dir = self._own_folder(host.args.output_dir)
        self._keep_folder("output_dir", host.args.output_dir)
        if not self._may_publish():
            host.args.push_to_hub = False
            for tracker in get_reporting_integration_callbacks(host.args.report_to):
                host.remove_callback(tracker)
        if self._target is not None:
            self._prepare_resume(self._target)
        host.add_callback(self)
        # No callback sees the batches, so two public methods for subclasses are overridden.
        self._fetch_batches = host.get_batch_samples
        host.get_batch_samples = self._get_batch_samples
        host.get_resumed_dataloader = self._get_resumed_dataloader

    def _shard_model(self) -> None:
        """Does what an evaluation before `train` does. Until then, only rank 0 may have the
        weights, and FSDP2 may change their dtype."""
        host = self._host
        host.model = host.accelerator.prepare(host.model)
        host.model_wrapped = host.model

    def _split(self, dataset: Any) -> Any:
        """Gives each shard every S-th row. A data set of `datasets` keeps its class."""
        if dataset is None:
            self._refuse("the Trainer has no train_dataset: use run.shard_of, and split=False")
        if isinstance(dataset, dict):
            return type(dataset)({name: self._split(each) for name, each in dataset.items()})
        own = self.shard_of(dataset, consecutive=False)
        datasets = sys.modules.get("datasets")
        if datasets is None or own is dataset:
            return own
        if isinstance(dataset, datasets.IterableDataset):
            from datasets.distributed import split_dataset_by_node

            return split_dataset_by_node(dataset, self.shard, self.num_shards)
        return dataset.select(own.indices) if isinstance(dataset, datasets.Dataset) else own

    def _prepare_resume(self, place: dict[str, Any]) -> None:
        """Writes the checkpoint from which the `Trainer` takes its position."""
        args = self._host.args
        self._restore_outputs()
        old_checkpoints = self._find_checkpoints(place["output_dir"])
        self._temporary = tempfile.TemporaryDirectory(prefix="raftgrid-resume-")
        self.checkpoint = self._trainer.island.from_first(lambda: self._temporary.name)
        args.eval_on_start = False
        args.restore_callback_states_from_checkpoint = False
        self._save_model(self.checkpoint)
        state = json.loads(place["state"])
        if best := state["best_model_checkpoint"]:
            state["best_model_checkpoint"] = os.path.join(old_checkpoints, os.path.basename(best))
        path = Path(self.checkpoint, TRAINER_STATE_NAME)
        self._trainer.island.from_first(lambda: path.write_text(json.dumps(state)))

    def _find_checkpoints(self, stored: str) -> str:
        """Returns the folder of the restored checkpoints. Many scripts put the time into
        `output_dir`. Inside of an output of the job, it comes back under its old name. An unchanged
        script then goes on there."""
        assert self._rounds is not None
        args = self._host.args
        is_renamed = os.path.relpath(args.output_dir, self._folder) != stored
        if not is_renamed or not self._is_in_output(stored):
            return args.output_dir
        if self._rounds.is_same_script:
            args.output_dir = stored
        return stored

    def _save_model(self, folder: str) -> None:
        """Writes the model in the format that the `Trainer` resumes from."""
        host = self._host
        if host.is_fsdp_enabled:
            plugin = host.accelerator.state.fsdp_plugin
            save_fsdp_model(plugin, host.accelerator, host.model, folder, **get_fsdp_ckpt_kwargs())
            return
        pushes = host.args.push_to_hub
        host.args.push_to_hub = False
        host.save_model(folder)
        host.args.push_to_hub = pushes

    def _place(self) -> dict[str, Any]:
        return {
            "step": self._host.state.global_step,
            "state": json.dumps(dataclasses.asdict(self._host.state)),
            "callbacks": json.dumps([each.state() for each in self._stateful_callbacks()]),
            "output_dir": os.path.relpath(self._host.args.output_dir, self._folder),
            "epoch": self._epoch,
            "position": self._cursor.fetched if self._cursor else 0,
            "marks": self._cursor.marks() if self._cursor else {},
        }

    def _stateful_callbacks(self) -> list[Any]:
        callbacks = self._host.callback_handler.callbacks
        return [each for each in callbacks if isinstance(each, ExportableState)]

    def on_train_begin(self, args: Any, state: Any, control: Any, **objects: Any) -> None:
        expected = self._target["step"] if self._target else 0
        if state.global_step != expected or self._loader is not None:
            self._refuse(
                f"the Trainer begins at step {state.global_step}, which isn't that of the job: "
                "call trainer.train(resume_from_checkpoint=run.checkpoint), and only once"
            )
        with self._refusals():
            checks.check_hooks([self._host, *self._host.callback_handler.callbacks])
        self._loader = objects["train_dataloader"]
        self._check_seed(args.seed, "pass it to TrainingArguments as `seed`")
        self._trainer.island.fix_order_of_sums(self._host.model_wrapped)
        self._declared.add("lr_scheduler", objects["lr_scheduler"])
        self._declared.add("scaler", self._host.accelerator.scaler)
        self._declared.values.begin_loop()
        state.is_world_process_zero = self.is_main
        if self._target is None:
            return
        self._temporary.cleanup()
        saved_states = json.loads(self._target["callbacks"])
        for callback, saved in zip(self._stateful_callbacks(), saved_states):
            vars(callback).update(saved.get("attributes", {}))
        if state.global_step >= state.max_steps:
            self._arrive()

    def on_epoch_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._epoch = self._target["epoch"] if self._target else self._epoch + 1
        self._seed_streams(self._epoch)
        self._cursor = None
        self._is_model_synced = False

    def _get_resumed_dataloader(self, loader: Any, skipped_batches: int) -> Any:
        """The `Trainer` would skip them without their random numbers."""
        self._skipped_batches = skipped_batches
        return loader

    def _get_batch_samples(self, batches: Iterator[Any], *args: Any, **options: Any) -> Any:
        """Here the evaluation and the save of the last step are done."""
        if self._cursor is None:
            self._cursor = Cursor(self._loader, self._declared.generators, batches)
            if not has_length(self._loader) and hasattr(self._loader, "set_epoch"):
                self._loader.set_epoch(self._epoch)
            # Other callbacks may ask for an evaluation, so this one comes last.
            self._host.add_callback(self._host.pop_callback(self))
        if self._target is not None:
            self._seek(self._cursor, self._target)
        if self._needs_state() and self._is_between_generations():
            self._keep(self._capture(self._place(), with_model=not self._is_model_synced))
        return self._fetch_batches(self._cursor, *args, **options)

    def _seek(self, cursor: Cursor, place: dict[str, Any]) -> None:
        position = self._skipped_batches if has_length(self._loader) else place["position"]
        marks = place["marks"]
        if position == 0:
            # The state behind a finished training has the cursor of its last epoch.
            marks = {0: marks[max(marks)]}
        with self._refusals():
            cursor.seek(position, marks)
        self._arrive()

    def _is_between_generations(self) -> bool:
        """TRL's GRPO uses its completions for several batches, and no state has them."""
        args = self._host.args
        reuses = getattr(args, "num_iterations", 1)
        batches = (getattr(args, "steps_per_generation", None) or 1) * reuses
        return self._host.state.global_step * args.gradient_accumulation_steps % batches == 0

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._updates += 1
        self._merge_if_due()
        self._is_model_synced = False
        if state.global_step >= state.max_steps:
            self._average(Kind.END)
        elif control.should_evaluate or control.should_save:
            self._average(Kind.EVALUATION)
        elif self._updates >= self._every and self._is_between_generations():
            self._average(Kind.STEPS)
            self._is_model_synced = True
        self._follow_main_shard(state, control)

    def on_epoch_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._follow_main_shard(state, control)
        if control.should_training_stop:
            if self._has_own_model:
                self._average(Kind.EVALUATION)
        elif control.should_evaluate or control.should_save:
            self._average(Kind.EPOCH)
            self._follow_main_shard(state, control)

    def on_evaluate(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._follow_main_shard(state, control)

    def on_log(self, args: Any, state: Any, control: Any, logs: dict[str, Any], **_: Any) -> None:
        if "train_runtime" not in logs:
            self.record(**{name: value for name, value in logs.items() if type(value) is float})
            return
        # This is the last hook before the Trainer loads its best model.
        if self._has_own_model:
            self._average(Kind.END)
        self._keep_final(self._place())

    def _follow_main_shard(self, state: Any, control: Any) -> None:
        """Another shard trains until the main one ends the job. Its last steps then don't count."""
        if self._has_ended:
            control.should_training_stop = True
        elif self.shard > 0 and state.global_step < state.max_steps:
            control.should_training_stop = False
