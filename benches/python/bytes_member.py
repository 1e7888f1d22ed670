"""The script of the jobs of bytes.py. It carries out the orders that appear in a folder.

usage: bytes_member.py FOLDER
"""

import json
import os
import sys
import time
import zlib
from pathlib import Path

BLOCK_BYTES = 1_000_000
LINE_BYTES = 101
POLL_S = 0.02


def write_files(folder, prefix, count, size):
    """Writes files with new random bytes, and returns their checksums by name."""
    Path(folder).mkdir(parents=True, exist_ok=True)
    written = {}
    for number in range(count):
        name = f"{prefix}.bin" if count == 1 else f"{prefix}-{number}.bin"
        written[name] = 0
        with open(Path(folder, name), "wb") as file:
            for offset in range(0, size, BLOCK_BYTES):
                block = os.urandom(min(BLOCK_BYTES, size - offset))
                written[name] = zlib.crc32(block, written[name])
                file.write(block)
    return written


def write_marker(path):
    """Returns the time. All machines have the same clock."""
    Path(path).touch()
    return time.monotonic()


def checksums(folder):
    """Returns the checksums of the files of `write_files`, by name."""
    found = {}
    for path in Path(folder).glob("*.bin"):
        found[path.name] = 0
        with open(path, "rb") as file:
            while block := file.read(BLOCK_BYTES):
                found[path.name] = zlib.crc32(block, found[path.name])
    return found


def print_lines(size):
    """Prints random lines without spaces, and returns their checksum."""
    checksum = 0
    line_bytes = LINE_BYTES // 2
    block_lines = BLOCK_BYTES // LINE_BYTES
    for _ in range(max(1, size // BLOCK_BYTES)):
        block = os.urandom(block_lines * line_bytes).hex("\n", line_bytes).encode() + b"\n"
        checksum = zlib.crc32(block, checksum)
        sys.stdout.buffer.write(block)
    sys.stdout.flush()
    return checksum


def put(path, value):
    """Writes JSON that no reader sees in part."""
    part = path.with_name(f"{path.name}.part")
    part.write_text(json.dumps(value), encoding="utf-8")
    part.rename(path)


def take(path):
    value = json.loads(path.read_text(encoding="utf-8"))
    path.unlink()
    return value


ORDERS = {it.__name__: it for it in (write_files, write_marker, checksums, print_lines, sys.exit)}


def main():
    order = Path(sys.argv[1], f"{os.environ['RANK']}.order")
    start = [time.monotonic(), os.environ["RAFTGRID_NODE"]]
    put(order.with_suffix(".start"), start)
    while True:
        while not order.exists():
            time.sleep(POLL_S)
        name, *args = take(order)
        put(order.with_suffix(".result"), ORDERS[name](*args))


if __name__ == "__main__":
    main()
