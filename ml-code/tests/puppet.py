"""A program that only writes files. It runs each piece of code that its test puts into a folder.

usage: puppet.py FOLDER [ARGUMENTS]
"""

import itertools
import json
import os
import sys
import time
import zipfile
from pathlib import Path


def save(path, text):
    """Writes an archive, as torch.save does."""
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("data", str(text))


def load(path):
    with zipfile.ZipFile(path) as archive:
        return archive.read("data").decode()


def write(path, text="{}"):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def files(folder="out"):
    found = [path for path in Path(folder).rglob("*") if not path.is_dir()]
    return sorted(str(path.relative_to(folder)) for path in found)


def main():
    attempt = os.environ["RAFTGRID_ATTEMPT"]
    rank = os.environ.get("RANK", "0")
    names = dict(globals())
    for number in itertools.count():
        order = Path(sys.argv[1]) / f"{attempt}-{rank}-{number}.order"
        while not order.exists():
            time.sleep(0.01)
        names["result"] = None
        exec(order.read_text(), names)
        order.with_suffix(".part").write_text(json.dumps(names["result"]))
        order.with_suffix(".part").rename(order.with_suffix(".result"))


if __name__ == "__main__":
    main()
