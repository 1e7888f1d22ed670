"""Runs a program of `raftgrid-folder-sim --print-program` on real files.

usage: folder_program.py PROGRAM MEETING_FOLDER
"""

import json
import os
import shutil
import sys
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

FILE_BYTES_MAX = 300_000
LOG_BYTES_MAX = 6 << 20


def tag_of(path):
    """Returns the step, the attempt and the rank that a file names. Raises if it is torn."""
    if path.suffix != ".pt" and ".pt.rank-" not in path.name:
        text = path.read_text()
    else:
        with zipfile.ZipFile(path) as archive:
            text = archive.read("data").decode()
    assert text.endswith("."), f"{path} is torn"
    return tuple(map(int, text.split()[:3]))


def tags_in(top):
    files = [top] if top.is_file() else sorted(top.iterdir())
    return {path.name: tag_of(path) for path in files if path.name not in ("DONE", ".metadata")}


class Rank:
    """`meeting` is None if one caller runs all ranks in turns."""

    def __init__(self, program, number, out, meeting):
        self.program = program
        self.number = number
        self.out = out
        self.meeting = meeting
        self.attempt = int(os.environ.get("RAFTGRID_ATTEMPT", "1"))
        self.step = 0
        self.barriers = 0

    def carry_out(self, op):
        [(name, argument)] = op.items() if isinstance(op, dict) else [(op, None)]
        getattr(self, name)(argument)

    def write(self, file):
        path = self.out / file["path"]
        path.parent.mkdir(parents=True, exist_ok=True)
        text = f"{self.step} {self.attempt} {self.number} ".ljust(
            min(file["bytes"], FILE_BYTES_MAX)
        )
        if path.suffix == ".pt":
            with zipfile.ZipFile(path, "w") as archive:
                archive.writestr("data", f"{text}.")
        else:
            path.write_text(f"{text}.")
        if self.program["script"]["has_old_times"]:
            os.utime(path, (1e9 - self.step, 1e9 - self.step))

    def append(self, file):
        self.out.mkdir(exist_ok=True)
        with open(self.out / file["path"], "a") as log:
            log.write("x" * min(file["bytes"], LOG_BYTES_MAX))

    def remove(self, name):
        path = self.out / name
        if path.is_dir():
            shutil.rmtree(path)
        path.unlink(missing_ok=True)

    def rename(self, paths):
        (self.out / paths["from"]).rename(self.out / paths["to"])

    def copy_tree(self, paths):
        shutil.copytree(self.out / paths["from"], self.out / paths["to"])

    def pause(self, ms):
        time.sleep(ms / 1_000 if self.meeting else 0)

    def barrier(self, _):
        self.barriers += 1
        folder = self.meeting / f"{self.attempt}-{self.barriers}"
        folder.mkdir(exist_ok=True)
        (folder / str(self.number)).touch()
        while len(os.listdir(folder)) < len(self.program["ops"][0]):
            time.sleep(0.005)

    def done(self, _):
        if self.meeting:
            (self.meeting / f"done-{self.step}").touch()

    def run(self, first_step):
        for step, of_ranks in list(enumerate(self.program["ops"], 1))[first_step:]:
            self.step = step
            for op in of_ranks[self.number]:
                self.carry_out(op)


def run_on_one_disk(program, out):
    """Lets each rank run to its next barrier, the highest one first."""
    ranks = [Rank(program, number, out, None) for number in range(len(program["ops"][0]))]
    for step, of_ranks in enumerate(program["ops"], 1):
        waiting = [list(ops) for ops in of_ranks]
        while any(waiting):
            for rank, ops in reversed(list(zip(ranks, waiting))):
                rank.step = step
                while ops and (op := ops.pop(0)) != "barrier":
                    rank.carry_out(op)


def resumed_step(meeting, member):
    given = os.environ["RAFTGRID_CHECKPOINT"]
    if not given:
        return 0
    tags = tags_in(Path("out", Path(given).relative_to(Path("out").resolve()).parts[0]))
    with open(meeting / "resumes", "a") as journal:
        print(json.dumps([member, tags]), file=journal)
    return max(tags.values())[0]


def main():
    program = json.loads(Path(sys.argv[1]).read_text())
    meeting = Path(sys.argv[2])
    member = int(os.environ["RANK"])
    count = program["script"]["ranks_per_member"]
    step = resumed_step(meeting, member)
    ranks = [Rank(program, member * count + it, Path("out"), meeting) for it in range(count)]
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(lambda rank: rank.run(step), ranks))


if __name__ == "__main__":
    main()
