"""Runs long tests one after another, and records each result in a Markdown table.

Usage: campaigns.py RECORD LOGS PART...

Each part is a make target. A part that has passed on the same code is not run again, so an
interrupted run continues where it stopped. Documents don't count as code.
"""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

HEAD = """\
# Campaigns

The last run of each [campaign](../how-to/run-the-campaigns.md). `make campaigns` writes this page.

| part | commit | date | minutes | result |
|---|---|---|---|---|
"""
CODE = ["--", ".", ":!*.md"]
PASSED = "passed"
SKIPS = "passed with skips"
FAILED = "failed"
SKIP_LINE = re.compile(r"^(skipped: |SKIPPED )", re.MULTILINE)
"""How raftgrid-chaos and pytest report what the machine doesn't allow."""
LOG_LINES_SHOWN = 30


def git(*arguments):
    return subprocess.run(
        ["git", *arguments], capture_output=True, text=True, check=True
    ).stdout.strip()


def is_current(commit):
    """Returns whether the checkout has the code of this commit."""
    same = subprocess.run(
        ["git", "diff", "--quiet", commit, *CODE], stderr=subprocess.DEVNULL, check=False
    )
    return same.returncode == 0 and not git("ls-files", "--others", "--exclude-standard", *CODE)


def read_record(path):
    """Returns (commit, date, minutes, result) by part."""
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
    rows = (
        [cell.strip(" `") for cell in line.split("|")[1:-1]]
        for line in lines
        if line.startswith("| `")
    )
    return {part: tuple(cells) for part, *cells in rows}


def write_record(path, record):
    rows = (f"| `{part}` | {' | '.join(cells)} |\n" for part, cells in record.items())
    path.write_text(HEAD + "".join(rows), encoding="utf-8")


def run_part(part, log):
    """Runs a make target, and returns its result."""
    with log.open("w") as output:
        command = [os.environ.get("MAKE", "make"), part]
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False
        )
    printed = log.read_text(encoding="utf-8", errors="replace")
    if done.returncode != 0:
        print(*printed.splitlines()[-LOG_LINES_SHOWN:], sep="\n")
        return FAILED
    return SKIPS if SKIP_LINE.search(printed) else PASSED


def main(path, logs, parts):
    commit = git("rev-parse", "--short=8", "HEAD")
    not_run = dict.fromkeys(parts, ("", "", "", "not run"))
    record = not_run | read_record(path)
    logs.mkdir(parents=True, exist_ok=True)
    for part in parts:
        if not is_current(commit):
            return f"failed to run {part}: the code differs from commit {commit}; commit or stash it, then try again"
        last_commit, _, _, result = record[part]
        if result in (PASSED, SKIPS) and is_current(last_commit):
            print(f"== {part}: {result} at {last_commit}, which has the same code")
            continue
        log = logs / f"{part}.log"
        started = time.monotonic()
        print(f"== {part}: runs, see {log}", flush=True)
        result = run_part(part, log)
        if not is_current(commit):
            return f"failed to record {part}: the code changed while it ran; run campaigns in a clone of their own"
        minutes = f"{(time.monotonic() - started) / 60:.0f}"
        # Another run may have recorded other parts since.
        record |= read_record(path)
        record[part] = (commit, time.strftime("%Y-%m-%d", time.gmtime()), minutes, result)
        write_record(path, record)
        print(f"== {part}: {result} after {minutes} minutes")
    failed = [part for part in parts if record[part][-1] == FAILED]
    return f"failed: {', '.join(failed)}; their logs are in {logs}" if failed else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:]))
