"""The self-test of a script with `Run`, `Trainer` or Lightning. It runs the script to its end."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from .._trainer import job_folder
from ..errors import RaftgridError
from ..pytorch._messages import Kind, Message
from . import _outputs
from ._folder_job import AFTER_END, FolderJob, Launch

_ALL_FILES = (".",)
_FILES_SHOWN = 5


class Verdict(NamedTuple):
    is_equal: bool
    lines: list[str]


def compare_with_kills(root: Path, launch: Launch, shards: int) -> Verdict:
    """Raises RaftgridError if the script fails."""
    calm = FolderJob(root / "calm", launch, shards, _ALL_FILES)
    calm.run()
    kinds = _kinds(calm)
    if not kinds:
        raise RaftgridError("the script has ended before its first sync: loop over run.batches")
    killed = FolderJob(root / "killed", launch, shards, _ALL_FILES)
    killed.run(_hard_rounds(kinds))
    findings = []
    hint = "pass each object that the loop changes to Run, and keep values like `best` in run.state"
    if place := killed.ledger.get(job_folder.MISMATCH):
        findings.append(f"The replay of {place} differs.")
    if calm.ledger.get("model", len(kinds)) != killed.ledger.get("model", len(_kinds(killed))):
        findings.append("The job's final model differs.")
    if _first_digests(calm) != _first_digests(killed):
        hint = (
            "the runs differ before the first kill: seed the script, as with torch.manual_seed(0)"
        )
    if operation := calm.ledger.get(job_folder.NONDETERMINISTIC):
        hint = f"{operation} has no deterministic kernel"
    title = f"{len(kinds)} rounds of {shards} shards, with and without {killed.kills} kills"
    verdict = _verdict(title, calm.folders[0], killed.folders[0], findings, hint)
    if flags := _output_flags(calm.folders[0]):
        verdict.lines.append(f"A job keeps these files only if you name them: {flags}")
    return verdict


def _output_flags(folder: Path) -> str:
    """The self-test keeps all files in a crash, but a job keeps only its outputs."""
    tops = sorted({Path(name).parts[0] for name in _outputs.read(folder).tensors})
    return " ".join(f"--outputs {top}" for top in tops[:_FILES_SHOWN])


def compare_with_original(root: Path, launch: Launch, launch_original: Launch) -> Verdict:
    """Raises RaftgridError if a script fails, or saves nothing to compare."""
    original = root / "original"
    if os.waitpid(launch_original(original, {}), 0)[1]:
        raise RaftgridError("the original script failed: see its output above")
    if not _outputs.read(original).tensors:
        raise RaftgridError("the original script saves no tensors in its folder: save its model")
    port = FolderJob(root / "port", launch, 1, _ALL_FILES)
    port.run()
    hint = "give both the same seed and arguments, and leave out `outer` and `bits`"
    return _verdict("one shard and the original script", original, port.folders[0], [], hint)


def _kinds(job: FolderJob) -> list[Kind]:
    """Returns why the main shard has ended each round."""
    kinds: list[Kind] = []
    while contributions := job.ledger.contributions(len(kinds)):
        kinds.append(Message.decode(contributions[0].info.sync_message).kind)
    return kinds


def _first_digests(job: FolderJob) -> list[bytes]:
    return [each.digest for each in job.ledger.contributions(0)]


def _hard_rounds(kinds: list[Kind]) -> set[int]:
    """An evaluation follows a round. After a kill in the next one, a new process repeats the
    evaluation. After a kill in the one after that, it begins behind the evaluation."""
    evaluations = [round for round, kind in enumerate(kinds) if kind is not Kind.STEPS]
    after_first = {round + later for round in evaluations[:1] for later in (1, 2)}
    return {2, *after_first, AFTER_END}


def _verdict(title: str, one: Path, other: Path, findings: list[str], hint: str) -> Verdict:
    first = _outputs.read(one)
    second = _outputs.read(other)
    if names := _outputs.differences(first.tensors, second.tensors):
        findings = [*findings, f"These files differ: {', '.join(names[:_FILES_SHOWN])}"]
    if findings:
        return Verdict(False, [f"different bits: {title}", *findings, f"hint: {hint}"])
    lines = [f"equal bits: {title}; files with tensors: {len(first.tensors)}"]
    if names := _outputs.differences(first.others, second.others):
        lines.append(
            f"Other files differ, as logs with times do: {', '.join(names[:_FILES_SHOWN])}"
        )
    return Verdict(True, lines)
