"""A job whose members run bytes_member.py, and do what a part of the benchmark says."""

import shutil
import sys
import tempfile
import time
from pathlib import Path

import bytes_member
from bytes_cluster import Failure, say
from bytes_member import checksums, put, take

CHECKPOINTS = ("--checkpoints", "out", "--checkpoint-marker", "DONE")
ENDS = ("completed", "failed", "cancelled", "paused")
PHASE_CHECK_S = 5
POLL_SHARE = 0.02
"""A wait for the cluster pauses for this share of its time so far, since each question costs."""
POLL_MIN_S = 0.05


def compare(found, expected, what):
    if found != expected:
        wrong = sorted(name for name in found | expected if found.get(name) != expected.get(name))
        raise Failure(f"{what} has {len(wrong)} wrong or missing files, such as {wrong[0]}")


class Gang:
    """Runs inside a `with` statement, on the first workers. Its end deletes the job."""

    def __init__(self, cluster, members, flags=CHECKPOINTS):
        self.workers = cluster.need_workers(members)
        self.nodes = []
        """Of the current attempt, by rank."""
        self.start_s = 0.0
        """From the cause of the current attempt until its last member had started."""
        self._cluster = cluster
        self._flags = flags
        self._ranks = range(members)
        self._folder = Path(tempfile.mkdtemp(prefix="job-", dir=cluster.folder))
        self.name = self._folder.name.replace("_", "0")
        self._attempts = 0
        self._saved = {}

    def __enter__(self):
        flags = ["--id", self.name, "--gang", len(self._ranks), "--max-retries", 10, *self._flags]
        flags += ["--require", f"node={'|'.join(self.workers)}", "--spread-over", "node"]
        program = [sys.executable, "-S", bytes_member.__file__, self._folder]
        began = time.monotonic()
        self._cluster.gridctl("task", "run", "--detach", *flags, "--", *program)
        try:
            self._wait_for_start(began)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        job = self._describe()
        attempts = max(task["attempt"] for task in job["tasks"])
        self._cluster.lost_leases += max(0, attempts - self._attempts)
        if job["phase"] not in ("completed", "failed"):
            self._cluster.gridctl("job", "cancel", self.name)
        while any(task["status"] in ("assigned", "running") for task in self._describe()["tasks"]):
            time.sleep(POLL_MIN_S)
        self._cluster.gridctl("job", "rm", self.name)
        shutil.rmtree(self._folder)
        self._cluster.wait_for_deletions()

    def ask(self, *order, rank=0):
        put(self._folder / f"{rank}.order", order)
        return self._take(f"{rank}.result")

    def save(self, size, files=1):
        """Each member writes `files` files of `size` bytes. Returns when the save has ended."""
        step = f"step-{len(self._saved) + 1}"
        for rank in self._ranks:
            order = ["write_files", f"out/{step}", f"shard-{rank}", files, size]
            put(self._folder / f"{rank}.order", order)
        self._saved[step] = {}
        for rank in self._ranks:
            self._saved[step] |= self._take(f"{rank}.result")
        return self.ask("write_marker", f"out/{step}/DONE")

    def store(self, size, files=1, poll_s=POLL_MIN_S):
        """Saves, and returns the seconds from the end of the save until it is stored."""
        saved = self.save(size, files)
        while True:
            job = self._check_phase()
            waited_s = time.monotonic() - saved
            if (job["checkpoints"] or {}).get("newest") == f"step-{len(self._saved)}":
                return waited_s
            time.sleep(max(poll_s, POLL_SHARE * waited_s))

    def finish(self):
        for rank in self._ranks:
            put(self._folder / f"{rank}.order", ["exit", 0])
        self._cluster.gridctl("job", "wait", self.name)

    def empty_the_disks(self):
        """Completes the job, and waits until its workers have deleted their files."""
        self.finish()
        while any(self._cluster.folder.glob("*/var-tmp/raftgrid-job-*")):
            time.sleep(POLL_MIN_S)

    def resume(self):
        began = time.monotonic()
        self._cluster.gridctl("job", "resume", self.name)
        self._wait_for_start(began)

    def crash(self, rank):
        """Lets one member fail, and waits for the next attempt."""
        began = time.monotonic()
        put(self._folder / f"{rank}.order", ["exit", 1])
        self._wait_for_start(began)

    def check_members(self, folder, expected):
        for rank in self._ranks:
            put(self._folder / f"{rank}.order", ["checksums", folder])
        for rank in self._ranks:
            compare(self._take(f"{rank}.result"), expected, f"{folder} of rank {rank}")

    def check_restored(self):
        for step, expected in self._saved.items():
            self.check_members(f"out/{step}", expected)

    def check_stored(self):
        """Completes the job, since older saves may follow the newest one, and fetches them all."""
        self.finish()
        target = self._folder / "fetched"
        self._cluster.gridctl("artifact", "get", f"{self.name}/checkpoints", target)
        for step, expected in self._saved.items():
            compare(checksums(target / step), expected, f"the stored {step}")

    def _wait_for_start(self, began):
        self._attempts += 1
        times, self.nodes = zip(*(self._take(f"{rank}.start") for rank in self._ranks))
        self.start_s = max(times) - began
        if sorted(self.nodes) != sorted(self.workers):
            raise Failure(f"members share a machine: {self.nodes}")
        say(f"{self.name} runs after {self.start_s:.1f} s")

    def _take(self, name):
        path = self._folder / name
        checked = time.monotonic()
        while not path.exists():
            time.sleep(bytes_member.POLL_S)
            if time.monotonic() > checked + PHASE_CHECK_S:
                self._check_phase()
                checked = time.monotonic()
        return take(path)

    def _describe(self):
        return self._cluster.json("job", "describe", self.name)

    def _check_phase(self):
        job = self._describe()
        if job["phase"] in ENDS:
            raise Failure(f"the job is {job['phase']}: {job['reason']}")
        return job
