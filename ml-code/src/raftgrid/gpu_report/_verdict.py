"""Decides whether a part has passed. No time counts."""

from __future__ import annotations

from typing import Any, NamedTuple


class Result(NamedTuple):
    summary: str
    """Has only numbers, hashes and words of this package, so it isn't scrubbed."""
    fault: str = ""
    """Empty if the part has passed. It may have private data."""


class Outcome(NamedTuple):
    """Of a job that has completed."""

    sha256: str
    audit: dict[str, Any]
    """The output of a `gridctl job audit` that has succeeded. A torchrun job has none."""
    final: dict[str, Any]
    """What the script has noted at its end."""


class Kill(NamedTuple):
    progress: str
    """The newest stored round or checkpoint at the kill, or ""."""
    hit_trainer: bool
    changed_leader: bool = True
    """False if the part has killed the leader, and no other one was elected."""


def of_kill(calm: Outcome, killed: Outcome, kill: Kill) -> Result:
    bits = of_bits(calm.sha256, killed.sha256)
    faults = {
        "the kill missed: no trainer was in its loop": not kill.hit_trainer,
        "the kill missed: the job had stored no progress": not kill.progress,
        "the kill missed: no other replica became the leader": not kill.changed_leader,
        "the script began from zero after the kill": killed.final.get("resumed_at") == 0,
        bits.fault: bool(bits.fault),
    }
    for name, outcome in ("calm", calm), ("killed", killed):
        reason = outcome.audit.get("reproducible_reason")
        is_refuted = outcome.audit.get("reproducible") == "no"
        faults[f"the audit says that the {name} job isn't reproducible: {reason}"] = is_refuted
    summary = f"{killed.final['setup']}; kills after {kill.progress or 'nothing'}; {bits.summary}"
    fault = "\n".join(text for text, applies in faults.items() if applies)
    audits = "audits passed" if killed.audit else "such a job has no audit"
    return Result(summary if fault else f"{summary}; {audits}", fault)


def of_bits(first: str, second: str) -> Result:
    if first and first == second:
        return Result(f"equal SHA-256 `{first[:16]}`")
    return Result(f"SHA-256 `{first[:16]}` and `{second[:16]}`", "the final models differ")
