"""What a plain loop, `Trainer` and Lightning have in common."""

from __future__ import annotations

import atexit
import contextlib
import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

import torch

from .._trainer.backend import BatchSpan
from .._trainer.loaders import end_workers_with_each_pass
from .._trainer.replay_backend import ReplayBackend
from .._trainer.replay_viewer import VIEWER
from .._trainer.reports import metrics_json
from .._trainer.trainer import Trainer
from ..errors import ScriptRefused, TensorFileError
from ..job import connect
from ..seeds import shard_seed
from . import _adoption, _data, _first_data, _generators, _large_tensors, _messages, _parts
from ._adoption import Adoption
from ._declared import Declared
from ._failures import Failures
from ._files import Output, overlay
from ._messages import Kind, Message
from ._other_steps import OtherSteps
from ._parts import Parts
from ._rounds import Report, Rounds
from ._weights import Averaging, Weights

EVERY_DEFAULT = 50
_log = logging.getLogger("raftgrid")
_joined_processes: set[int] = set()


class Shard:
    """The part of a training that this process computes. Without a train job it is the only shard,
    and nothing is synced or stored.

    A subclass says where its loop syncs, and where a new process can continue it.
    """

    _OWN_PLACE: Sequence[str] = ()
    """The keys of a place that only evaluations change, and that may differ between shards."""

    def __init__(self, every: int, averaging: Averaging, declared: Mapping[str, Any]) -> None:
        self._trainer = Trainer(connect())
        self._every = every
        self._averaging = averaging
        self._declared = Declared()
        self._rounds: Rounds | None = None
        self._updates = 0
        """Since the last sync of the model."""
        self._synced_position = 0
        """In an elastic job: see `Message.position`."""
        self._baseline: dict[str, Any] | None = None
        """In an elastic job: see `_adoption.baseline`."""
        self._before_evaluation: _adoption.Checksums | None = None
        """In an elastic job, until the next baseline."""
        self._awaits_merge = False
        """The model of the last sync is still on its way, because of the delay."""
        self._has_ended = False
        """The job has ended before this script's loop."""
        self._target: dict[str, Any] | None = None
        """The place of the stored state in the loop, until the script has reached it."""
        self._fingerprint: list[float] | None = None
        self._streams: list[_data.Stream] = []
        self._other_steps: OtherSteps | None = None
        """Until the job's first sync."""
        self._failures: Failures | None = None
        self._metrics: dict[str, list[Any]] = {}
        self._warnings: set[str] = set()
        info = self._trainer.backend.info
        self._is_in_job = not self._trainer.is_local and info.num_shards > 0
        self._folder = Path.cwd()
        self._outputs = {name: Output(self._folder / name) for name in info.outputs}
        with self._refusals():
            if not isinstance(every, int) or every < 1:
                raise ScriptRefused(f"every is {every!r}: it must be a whole number above 0")
            if not isinstance(averaging.delay, int) or not 0 <= averaging.delay < every:
                raise ScriptRefused(
                    f"delay is {averaging.delay!r}: use a whole number from 0 to {every - 1}, "
                    f"because `every` is {every}"
                )
            averaging.rule()
            for name, value in declared.items():
                self._declared.add(name, value)

    @property
    def shard(self) -> int:
        """The shard of this process, from 0."""
        if self._rounds is not None:
            return self._rounds.shard
        task_id = self._trainer.backend.info.task_id
        return int(task_id.rpartition("-")[2]) if self._is_in_job else 0

    @property
    def num_shards(self) -> int:
        """The number of shards of the job."""
        return self._trainer.backend.info.num_shards if self._is_in_job else 1

    @property
    def is_main(self) -> bool:
        """True in exactly one process: rank 0 of shard 0. Its files win in the job's outputs."""
        return self.shard == 0 and self._trainer.island.rank == 0

    @property
    def state(self) -> dict[Any, Any]:
        """Values of this shard that survive a crash, such as the best accuracy so far. They may be
        numbers, strings, tensors, arrays, lists and dicts."""
        return self._declared.values.items

    @property
    def _is_elastic(self) -> bool:
        return self._rounds is not None and self._rounds.is_elastic

    def shard_of(self, data: Any, consecutive: bool | None = None) -> Any:
        """Returns this shard's part of the data.

        The shards together have each row once. While a stream is read, the global generators give
        the same numbers in all shards. A generator of its own needs one seed for all.

        Call it after any filtering or packing, and before the loader. The ranks of a trainer get
        the same part, which their `DistributedSampler` splits. In an elastic job, all parts have
        the same length, so fewer than one row for each shard is left out.

        Args:
            data: must be the same in every process. The first call reads some rows to check that.
            consecutive: True for one block of rows, and False for every S-th row. By default, a
                `DataLoader` that reads in order gets a block, and one that shuffles doesn't. If
                no loader is seen, only tensors, arrays and lists give a block. A stream never does.

        Raises:
            ScriptRefused: `data` is a loader or a dict.
        """
        if isinstance(data, (torch.utils.data.DataLoader, Mapping)):
            self._refuse("run.shard_of takes a data set: write DataLoader(run.shard_of(dataset))")
        if self._is_in_job and self._fingerprint is None:
            self._fingerprint = _data.fingerprint(data)
            self._compare_first_data()
        if self._is_elastic and (surplus := _data.surplus(data, self.num_shards)):
            self._warn_once(
                f"run.shard_of leaves out the last {surplus} of {len(data)} rows, "
                "because the shards of an elastic job need equally many"
            )
        own = _data.split(data, self.shard, self.num_shards, consecutive, self._is_elastic)
        if isinstance(own, _data.Stream):
            self._streams.append(own)
        return own

    def record(self, **metrics: Any) -> None:
        """Adds numbers to the job's curves, which show their means for each round. It doesn't wait
        for the device of a tensor."""
        VIEWER.on_metrics(metrics)
        for name, value in metrics.items() if self._is_in_job else ():
            plain = value.detach().clone() if isinstance(value, torch.Tensor) else value
            self._metrics.setdefault(name, []).append(plain)

    def _join(self) -> None:
        """Offers the declared modules to the job, loads its model, and finds the stored state."""
        if not self._is_in_job:
            return
        if os.getpid() in _joined_processes:
            self._refuse("a job has one model: make one Run, and pass all modules to it")
        _joined_processes.add(os.getpid())
        with self._refusals():
            self._rounds = Rounds(self._trainer, self._offer_weights())
            self._rounds.load_model()
            self._adopt_state(self._rounds)
        if state := self._rounds.journal.state:
            self._target = _parts.to_values(state[self._of_rank("place")])
        if self._rounds.round == 0:
            self._other_steps = OtherSteps(self._rounds.weights.tensors)
        end_workers_with_each_pass()
        self._failures = Failures()
        atexit.register(self._end_script, os.getpid())
        self._compare_first_data()

    def _seed_streams(self, *place: int) -> None:
        """Call it before each pass, with numbers that name it in all shards and processes."""
        for stream in self._streams:
            stream.seed = shard_seed(self._trainer.backend.info.seed, _adoption.checksum(place), 0)

    def _check_seed(self, own: int, cure: str) -> None:
        """A framework seeds its samplers itself, so the job's seed can't reach them."""
        seed = self._trainer.backend.info.seed
        if seed not in (0, own) and self._target is None:
            self._refuse(f"--seed {seed} would have no effect: remove it, or {cure}")

    def _adopt_state(self, rounds: Rounds) -> None:
        """Turns the state of a donor into one of this shard."""
        donor = rounds.journal.state
        own = rounds.outdated_state
        rounds.outdated_state = None
        if own is None or not donor:
            return
        place = self._of_rank("place")
        own_values = None
        if own:
            own_values = _adoption.without_tensors_of_training(self._values_of(own))
            if own_values["round"] == rounds.round and rounds.is_same_script:
                rounds.journal.state = own
                return
        island = self._trainer.island
        adoption = Adoption(self.shard, island, self._declared, self._values_of(donor), own_values)
        if rounds.is_same_script:
            adoption.check()
        _log.warning(
            "raftgrid: shard %d returns with the state of another shard; of its own, it keeps %s",
            self.shard,
            ", ".join([*adoption.kept_names(), "its files and its order of the data"]),
        )
        new_place = _parts.to_values(donor[place])
        self._adopt_place(adoption, new_place, _parts.to_values(own[place]) if own else {})
        rounds.journal.state = {
            **self._adopt_outputs(adoption, donor, own),
            **self._parts_of_ranks(new_place, adoption.values()),
        }

    def _adopt_place(self, adoption: Adoption, place: dict[str, Any], own: dict[str, Any]) -> None:
        """Changes what a donor's place must not give to this shard. `own` may be empty."""
        is_same_pass = own.get("epoch") == place["epoch"]
        place["marks"] = adoption.marks(place["marks"], own["marks"] if is_same_pass else {})
        if not adoption.has_missed_evaluation:
            place.update({key: own[key] for key in self._OWN_PLACE})

    def _adopt_outputs(self, adoption: Adoption, donor: Parts, own: Parts) -> Parts:
        outputs = {name: part for name, part in own.items() if name.startswith("output ")}
        # The donor's state may name its best checkpoint.
        for name, part in donor.items() if adoption.has_missed_evaluation else ():
            if name.startswith("output "):
                outputs[name] = overlay(part, outputs.get(name, part))
        return outputs

    def _compare_first_data(self) -> None:
        """It needs the job and the data, which the script may give in either order."""
        rounds = self._rounds
        if rounds is None or not self._fingerprint or self._trainer.island.rank > 0:
            return
        if self.num_shards > 1 and rounds.round == 0 and not rounds.is_replay:
            with self._refusals():
                _first_data.compare(self._trainer.backend, self.shard, self._fingerprint)

    def _offer_weights(self) -> Weights:
        later = self._averaging.trained_later
        later = [later] if isinstance(later, (torch.nn.Module, torch.Tensor)) else list(later)
        # A moving average changes without gradients.
        later += list(self._declared.modules.values())[1:]
        module = self._declared.as_one_module()
        return Weights(self._trainer, module, self._averaging._replace(trained_later=later))

    def _average(self, kind: Kind, span: BatchSpan | None = None, **fields: Any) -> list[Message]:
        """Replaces the model by the job's next one. Returns what `_exchange` does.

        span: the batches since the last sync. By default, each update counts as one.
        fields: of the message.
        """
        self._merge()
        is_first_round = self._rounds is not None and self._rounds.round == 0
        # At other syncs, the shards may be in different passes.
        compares_rows = self._streams and (is_first_round or kind is Kind.EPOCH)
        first_row = self._streams[0].first_row() if compares_rows else None
        self._check_trains_own_model()
        own = Message(kind, self._updates, first_row=first_row, **fields)
        if self._is_elastic:
            span = span or BatchSpan("", self._synced_position, self._updates)
            self._synced_position = span.first + span.used + span.skipped
            own = own._replace(position=self._synced_position, is_early=span.skipped > 0)
        messages = self._exchange(own, span if self._is_elastic else None)
        self._updates = 0
        return messages

    def _check_trains_own_model(self) -> None:
        if self._rounds is None or self._other_steps is None or not self._updates:
            return
        has_other_steps = any(self._trainer.island.gather(self._other_steps.stop()))
        self._other_steps = None
        if has_other_steps and self._rounds.has_weights_of_job():
            self._refuse(
                "an optimizer trains other tensors, and the model hasn't changed: "
                "train the model that you have passed to raftgrid, and no copy of it"
            )

    @property
    def _has_own_model(self) -> bool:
        """Whether the script's model isn't one of the job's."""
        return self._updates > 0 or self._awaits_merge

    def _merge_if_due(self) -> None:
        """Call it after each update."""
        if self._updates >= self._averaging.delay:
            self._merge()

    def _merge(self) -> None:
        if self._rounds is not None and self._awaits_merge:
            self._awaits_merge = False
            with self._refusals():
                self._note_result(self._rounds.merge(has_updates=self._updates > 0))

    def _warn_once(self, text: str) -> None:
        if self._is_in_job and self._trainer.island.rank == 0 and text not in self._warnings:
            self._warnings.add(text)
            _log.warning("raftgrid: %s", text)

    def _exchange(self, own: Message, span: BatchSpan | None = None) -> list[Message]:
        """Returns the messages of all shards, or only `own` if it doesn't wait for them."""
        if self._rounds is None:
            return [own]
        self._merge()
        if self._has_ended:
            if own.updates:  # the rest of a batch that has called `sync`
                self._rounds.load_model()
            return [own]
        if self._is_elastic and own.kind is not Kind.STEPS and self._before_evaluation is None:
            self._before_evaluation = _adoption.checksums(self._declared)
        report = Report(self._take_metrics(), span, self._averaging.delay)
        sent = own._replace(data=self._fingerprint or ())
        with self._refusals():
            if own.kind is Kind.STEPS and self._has_delay:
                self._rounds.begin_sync(sent, report)
                self._awaits_merge = True
                return [own]
            messages = self._rounds.sync(sent, report)
        self._note_result(messages)
        return messages or [own]

    @property
    def _has_delay(self) -> bool:
        """A single shard has nothing to merge, and keeps the bits of its script."""
        return self._averaging.delay > 0 and self.num_shards > 1

    def _note_result(self, messages: list[Message] | None) -> None:
        assert self._rounds is not None
        if messages and _messages.have_same_batches(messages):
            self._warn_once(
                "several shards train on the same batches, so they are no faster than one: "
                "use run.shard_of(dataset), or add run.shard to the seed of the data"
            )
        if messages is None:
            self._has_ended = True
            _log.warning(
                "raftgrid: shard %d stops with the model of round %d, "
                "because another script has ended or the job was stopped",
                self.shard,
                self._rounds.round,
            )

    def _take_metrics(self) -> str:
        means = {name: _mean(values) for name, values in self._metrics.items()}
        self._metrics = {}
        return metrics_json(means)

    def _needs_state(self) -> bool:
        is_training = self._target is None and not self._has_ended
        return self._rounds is not None and is_training and not self._rounds.has_state

    def _capture(self, place: dict[str, Any], with_model: bool) -> Parts:
        """Returns the state of all ranks.

        place: what a subclass needs to continue here. A new process gets it as `_target`.
        with_model: the script may have changed the model since the last sync.
        """
        assert self._rounds is not None
        if not self._rounds.journal.state:
            self._rounds.stopwatch.take_step_s()  # the code before the first loop is no step
        with self._rounds.stopwatch.paused():
            return self._copy_state(place, with_model or self._has_delay)

    def _copy_state(self, place: dict[str, Any], with_model: bool) -> Parts:
        assert self._rounds is not None
        with self._refusals():
            declared = self._declared.state_dict()
        if self._rounds.follows_evaluation:
            self._baseline = _adoption.baseline(
                self._rounds.round, self._declared, self._before_evaluation, self._baseline
            )
            self._before_evaluation = None
        elif self._baseline is not None:
            _adoption.note_changes(self._baseline, self._declared)
        values = {
            "round": self._rounds.state_round,
            "baseline": self._baseline,
            "synced position": self._synced_position,
            "declared": declared,
            "weights": self._rounds.state_of_weights(with_model),
            "generators": _generators.capture(self._declared.generators),
            "updates": self._updates,
            "metrics": self._metrics,
            "awaits merge": self._awaits_merge,
            "data": self._fingerprint or [],
        }
        state = self._parts_of_ranks(place, values)
        for name, output in self._own_outputs().items():
            state[f"output {name}"] = output.save()
        return state

    def _parts_of_ranks(self, place: dict[str, Any], values: dict[str, Any]) -> Parts:
        values, large = _large_tensors.take_out(values, self._declared.optimizer_names)
        with self._refusals():
            own = {
                self._of_rank("place"): _parts.of_values(place),
                self._of_rank("values"): _parts.of_values(values),
                self._of_rank("large tensors"): _parts.of_values(large),
            }
        of_ranks = self._trainer.island.gather(own)
        return {name: part for each in of_ranks for name, part in each.items()}

    def _values_of(self, state: Parts) -> dict[str, Any]:
        values: dict[str, Any] = _parts.to_values(state[self._of_rank("values")])
        if large := state.get(self._of_rank("large tensors")):
            _large_tensors.put_back(values, _parts.to_values(large, on_host=True))
        return values

    def _keep(self, state: Parts) -> None:
        assert self._rounds is not None
        with self._rounds.stopwatch.paused():
            self._rounds.keep(state)

    def _keep_final(self, place: dict[str, Any]) -> None:
        """Call it behind a loop that has run to its end."""
        if self._rounds is not None and not self._has_ended:
            with self._rounds.stopwatch.paused():
                self._rounds.keep_final(self._copy_state(place, with_model=True))

    def _restore(self) -> dict[str, Any]:
        """Loads the stored state, and returns its values. The generators stay as they are, so that
        the code before the loop draws the same numbers in each process."""
        assert self._rounds is not None
        self._restore_outputs()
        values = self._values_of(self._rounds.journal.state)
        self._rounds.load_model()
        self._rounds.weights.load_state_dict(values["weights"])
        self._declared.load_state_dict(values["declared"])
        self._updates = values["updates"]
        self._baseline = values["baseline"]
        self._synced_position = values["synced position"]
        self._awaits_merge = values["awaits merge"]
        return values

    def _restore_outputs(self, only: str | None = None) -> None:
        assert self._rounds is not None
        with self._refusals():
            for name, output in self._own_outputs().items():
                saved = self._rounds.journal.state.get(f"output {name}")
                if saved and only in (None, name):
                    output.restore(saved)
        self._trainer.island.gather(None)  # the other ranks may read the files

    def _arrive(self, with_generators: bool = True) -> None:
        """Continues at `_target`. It undoes what the code on the way there has changed."""
        assert self._rounds is not None
        values = self._restore()
        has_same_data = _data.are_equal(values["data"], self._fingerprint or ())
        if self._rounds.is_same_script and not has_same_data:
            self._refuse(str(_messages.different_data("the data set differs after a restart")))
        if with_generators:
            _generators.restore(values["generators"], self._declared.generators)
        self._metrics = values["metrics"] if self._rounds.is_same_script else {}
        self._rounds.stopwatch.count_as_repeated()
        self._target = None
        _log.warning("raftgrid: shard %d continues in round %d", self.shard, self._rounds.round)

    def _keep_folder(self, name: str, folder: str) -> None:
        """Makes a folder of a framework a part of the state, also if it is no output of the job."""
        path = Path(folder).resolve()
        if not any(path.is_relative_to(output.root) for output in self._outputs.values()):
            self._outputs[name] = Output(path)

    def _is_in_output(self, folder: str | Path) -> bool:
        """Returns whether a folder is a part of an output of the job."""
        roots = [self._outputs[name].root for name in self._trainer.backend.info.outputs]
        return any(Path(folder).resolve().is_relative_to(root) for root in roots)

    def _own_folder(self, folder: str) -> str:
        """Returns where this shard writes checkpoints. Only the main shard writes outside of its
        task's folder, because all shards may see the same storage there."""
        is_local = "://" not in folder and Path(folder).resolve().is_relative_to(self._folder)
        if self._may_publish() or is_local:
            return folder
        return str(self._folder / f"shard-{self.shard}" / Path(folder).name)

    def _may_publish(self) -> bool:
        """`gridctl job replay` must not replace what the main shard has saved or uploaded."""
        return self.shard == 0 and not isinstance(self._trainer.backend, ReplayBackend)

    def _own_outputs(self) -> dict[str, Output]:
        return self._outputs if self._trainer.island.rank == 0 else {}

    def _of_rank(self, name: str) -> str:
        return f"{name} of rank {self._trainer.island.rank}"

    def _end_script(self, pid: int) -> None:
        """The end of a script completes its job. That must not happen by mistake."""
        assert self._rounds is not None
        if pid != os.getpid():
            return
        self._rounds.await_final()
        if self._is_ending_badly():
            return
        if error := self._rounds.await_push():
            self._report(f"its last sync has failed: {error}")
            return
        try:
            with contextlib.suppress(ScriptRefused, SystemExit):  # the job knows these
                self._finish_training()
        except Exception as error:
            self._report(f"its last sync has failed: {error}")

    def _finish_training(self) -> None:
        assert self._rounds is not None
        if self._target is None and self._lacks_last_sync and not self._has_ended:
            if not self._trainer.island.is_connected():
                self._refuse(
                    "the job's model lacks the last updates, and the ranks have parted: "
                    "call run.sync() after a break, before destroy_process_group"
                )
            self._make_last_sync()
        if self._target is not None or self._rounds.is_replay:
            self._refuse(
                "after a restart, it ended before it had reached the job's round: "
                "loop over run.epochs, and remove the script's own resume"
            )

    @property
    def _lacks_last_sync(self) -> bool:
        return self._has_own_model

    def _make_last_sync(self) -> None:
        self._average(Kind.EVALUATION)

    def _is_ending_badly(self) -> bool:
        """The next process would go on from here, so this one must not end a round."""
        assert self._failures is not None
        return self._failures.is_failing() or self._trainer.backend.should_stop()

    def _refuse(self, reason: str) -> NoReturn:
        self._report(reason)
        raise ScriptRefused(reason)

    @contextlib.contextmanager
    def _refusals(self) -> Iterator[None]:
        """Tells the job of an error that every retry would have, too."""
        try:
            yield
        except (ScriptRefused, TensorFileError) as error:
            self._report(str(error))
            raise

    def _report(self, reason: str) -> None:
        if self._is_in_job:
            self._trainer.backend.report_refusal(f"the script of shard {self.shard}: {reason}")


def _mean(values: list[Any]) -> Any:
    wide = [each.float() if isinstance(each, torch.Tensor) else each for each in values]
    return sum(wide) / len(wide)
