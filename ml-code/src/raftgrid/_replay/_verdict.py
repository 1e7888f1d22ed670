"""Compares the result of a replay with the ledger."""

from __future__ import annotations

import json
from typing import Any

import numpy as np

from .._trainer.replay_backend import Result
from ._history import History
from ._process import parse_fingerprint

_COPIED = ("bundle", "switches", "threads")
"""Keys of the fingerprint that a replay takes from the step."""


def compare(history: History, result: Result) -> dict[str, Any]:
    """Returns what `-o json` prints."""
    rounds = [step.round for step in history.kept.steps]
    differing = [
        round
        for round, digest in zip(rounds, result.digests)
        if digest != history.entry(round).digest
    ]
    entry = history.entry(history.round)
    return {
        "job": history.job.job_id,
        "round": history.round,
        "shard": history.shard,
        "equal": history.round not in differing,
        "blake3": result.digests[-1].hex(),
        "ledger_blake3": entry.digest.hex(),
        "loss": json.loads(result.gradient.metrics_json or "{}").get("loss"),
        "ledger_loss": float(entry.loss) if entry.loss else None,
        "distance": _distance(result.gradient.sketch, history.kept.sketch),
        "node": entry.node_id,
        "from_round": rounds[0],
        "differing_rounds": differing,
        "machine_differences": _differences(result.fingerprint, history.kept.platform_fingerprint),
        "lineage": list(history.job.lineage),
        "rows": result.rows,
        "batches": result.batches,
    }


def lines(verdict: dict[str, Any]) -> list[str]:
    step = f"round {verdict['round']} of shard {verdict['shard']}"
    losses = [] if verdict["loss"] is None else [f"loss {verdict['loss']}"]
    if verdict["equal"]:
        return [*losses, f"{step} is equal to the ledger: BLAKE3 {verdict['blake3']}"]
    found = [f"{loss}, and {verdict['ledger_loss']} in the ledger" for loss in losses]
    if verdict["distance"] is not None:
        found.append(f"the relative distance is about {verdict['distance']:.2g}")
    if verdict["differing_rounds"][0] < verdict["round"]:
        found.append(f"round {verdict['differing_rounds'][0]} is the first that differs")
    found += [f"unlike on {verdict['node']}, {it}" for it in verdict["machine_differences"]]
    found += [f"lineage: {change}" for change in verdict["lineage"]]
    digests = f"BLAKE3 {verdict['blake3'][:16]} instead of {verdict['ledger_blake3'][:16]}"
    return [*found, f"{step} DIFFERS from the ledger: {digests}"]


def _distance(own: bytes, accepted: bytes) -> float | None:
    """Returns None if a sketch is missing."""
    if not own or len(own) != len(accepted):
        return None
    first, second = (np.frombuffer(it, "<f4").astype(float) for it in (own, accepted))
    length = max(np.linalg.norm(first), np.linalg.norm(second))
    return float(np.linalg.norm(first - second) / length) if 0 < length < np.inf else None


def _differences(own: bytes, accepted: bytes) -> list[str]:
    here = parse_fingerprint(own)
    there = parse_fingerprint(accepted)
    return [
        f"{key} is {here.get(key)} instead of {there.get(key)}"
        for key in sorted({*here, *there})
        if there and key not in _COPIED and here.get(key) != there.get(key)
    ]
