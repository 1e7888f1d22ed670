"""Runs the campaigns of scripts/campaigns.toml, and records each result in a Markdown table.

A campaign that has passed runs again only after a change of the files that it depends on. So an
interrupted run continues where it stopped. Run this script with `make campaigns`.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import random
import re
import subprocess
import sys
import time
import tomllib
from dataclasses import astuple, dataclass
from pathlib import Path

DEFINITIONS = Path("scripts/campaigns.toml")
RECORD = Path("docs/internals/campaigns.md")
LOGS = Path("target/campaigns")
RECORD_HEAD = """\
# Campaigns

The last run of each [campaign](run-the-campaigns.md). `make campaigns` writes this page.
The digest covers the campaign's commands and the files that it depends on.

| part | commit | digest | date | first seed | minutes | result |
|---|---|---|---|---|---|---|
"""
PASSED = "passed"
PASSED_WITH_SKIPS = "passed with skips"
FAILED = "failed"
SKIP_LINE = re.compile(r"^\s*(skipped: |SKIPPED )", re.MULTILINE)
"""How our Rust tests and pytest report what the machine doesn't allow."""
LOG_LINES_SHOWN = 30
SEED_MAX = 10**9


@dataclass(frozen=True)
class Campaign:
    name: str
    paths: list[str]
    """What it depends on, as pathspecs of git."""
    script: str

    def digest(self) -> str:
        """Returns a hash of the script and of the files in the work tree, committed or not."""
        listed = git("ls-files", "-z", "--cached", "--others", "--exclude-standard", *self.paths)
        digest = hashlib.sha256(self.script.encode())
        for name in sorted(listed.split("\0")):
            path = Path(name)
            if path.is_file() and path != RECORD:
                digest.update(name.encode())
                digest.update(hashlib.sha256(path.read_bytes()).digest())
        return digest.hexdigest()[:12]


@dataclass(frozen=True)
class Run:
    """A row of the record."""

    commit: str = ""
    digest: str = ""
    date: str = ""
    seed: str = ""
    minutes: str = ""
    result: str = "not run"


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).strip()


def read_campaigns() -> dict[str, Campaign]:
    definitions = tomllib.loads(DEFINITIONS.read_text(encoding="utf-8"))
    groups = definitions["groups"]
    campaigns = {}
    for name, definition in definitions["campaigns"].items():
        paths = [path for entry in definition["depends"] for path in groups.get(entry, [entry])]
        for path in paths:
            if not git("ls-files", path):
                sys.exit(f"{name} depends on {path}, which has no files; correct {DEFINITIONS}")
        campaigns[name] = Campaign(name, paths, definitions["prelude"] + definition["run"])
    return campaigns


def read_record() -> dict[str, Run]:
    record = {}
    text = RECORD.read_text(encoding="utf-8") if RECORD.exists() else ""
    for line in text.splitlines():
        if line.startswith("| `"):
            name, *cells = (cell.strip(" `") for cell in line.split("|")[1:-1])
            record[name] = Run(*cells)
    return record


def write_record(names: list[str], new_runs: dict[str, Run]) -> None:
    # Another process may have recorded other campaigns since this one began.
    record = read_record() | new_runs
    rows = [f"| `{name}` | {' | '.join(astuple(record.get(name, Run())))} |\n" for name in names]
    RECORD.write_text(RECORD_HEAD + "".join(rows), encoding="utf-8")


def next_seed(last: Run) -> int:
    """A campaign that failed repeats its seed, because a new one could hide the bug."""
    return int(last.seed) if last.result == FAILED else random.randrange(1, SEED_MAX)


def execute(campaign: Campaign, seed: int, is_long: bool) -> str:
    """Runs the campaign's script, and returns its result."""
    LOGS.mkdir(parents=True, exist_ok=True)
    log = LOGS / f"{campaign.name}.log"
    print(f"== {campaign.name}: begins at seed {seed}, see {log}", flush=True)
    variables = {**os.environ, "SEED": str(seed), "LENGTH": "long" if is_long else "normal"}
    with log.open("w") as output:
        exit_code = subprocess.call(
            ["sh", "-euxc", campaign.script],
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    printed = log.read_text(encoding="utf-8", errors="replace")
    if exit_code != 0:
        print(*printed.splitlines()[-LOG_LINES_SHOWN:], sep="\n")
        return FAILED
    return PASSED_WITH_SKIPS if SKIP_LINE.search(printed) else PASSED


def run_campaign(campaign: Campaign, seed: int, is_long: bool) -> Run:
    commit = git("rev-parse", "--short=8", "HEAD")
    digest = campaign.digest()
    started = time.monotonic()
    result = execute(campaign, seed, is_long)
    minutes = f"{(time.monotonic() - started) / 60:.0f}"
    print(f"== {campaign.name}: {result} after {minutes} minutes")
    if campaign.digest() != digest:
        sys.exit(
            f"failed to record {campaign.name}: its files changed while it ran; "
            "run campaigns in a clone of their own"
        )
    return Run(commit, digest, time.strftime("%Y-%m-%d", time.gmtime()), str(seed), minutes, result)


def parse_arguments(names: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=names, help="campaigns to run; default: all")
    parser.add_argument("--seed", type=int, help="begin at this seed, also without a change")
    parser.add_argument("--long", action="store_true", help="use the lengths for a release")
    arguments = parser.parse_args()
    for name in arguments.parts:
        if name not in names:
            parser.error(f"unknown campaign {name}; try: {', '.join(names)}")
    return arguments


def main() -> None:
    campaigns = read_campaigns()
    arguments = parse_arguments(list(campaigns))
    is_forced = arguments.seed is not None or arguments.long
    failed = []
    for name in arguments.parts:
        last = read_record().get(name, Run())
        is_current = last.result != FAILED and last.digest == campaigns[name].digest()
        if is_current and not is_forced:
            print(f"== {name}: {last.result} on {last.date}, and its files haven't changed")
            continue
        seed = next_seed(last) if arguments.seed is None else arguments.seed
        run = run_campaign(campaigns[name], seed, arguments.long)
        write_record(list(campaigns), {name: run})
        if run.result == FAILED:
            failed.append(name)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; their logs are in {LOGS}")


if __name__ == "__main__":
    main()
