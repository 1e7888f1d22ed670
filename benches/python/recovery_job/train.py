"""An ordinary script for torchrun, with DDP, sharded checkpoints and its own resume.

A step sleeps, in the place of a GPU. Each rank appends what it does to the file `events` in the
folder of `--notes`. Other files there give it its faults.
"""

import argparse
import importlib
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

MACHINE = os.environ.get("RAFTGRID_NODE") or os.environ["MACHINE"]
RANK = int(os.environ["RANK"])
EPOCH_STEPS = 50
SLEEP_S = 300

parser = argparse.ArgumentParser()
parser.add_argument("--notes", type=Path)
parser.add_argument("--out", type=Path, default=Path("out"))
parser.add_argument("--megabytes", type=int, help="of each rank's part of a checkpoint")
parser.add_argument("--every", type=int, help="steps between two checkpoints")
parser.add_argument("--step-seconds", type=float)
args = parser.parse_args()


def note(what, step=0):
    with open(args.notes / "events", "a", encoding="ascii") as file:
        print(time.time(), what, step, RANK, MACHINE, os.getpid(), file=file)


def suffer_faults():
    if (args.notes / f"bad-gpu-{MACHINE}").exists():
        raise RuntimeError("CUDA error: uncorrectable ECC error encountered")
    if (hang := args.notes / f"hang-{MACHINE}").exists():
        hang.unlink()
        time.sleep(1e6)


def evaluate(end):
    while time.time() < end:
        torch.randn(200, 200).square().sum()


def compile_kernels(end):
    subprocess.run([sys.executable, "-c", f"import time\nwhile time.time() < {end}: pass"])


def download(end):
    server, client = socket.socketpair()

    def serve():
        with server:
            while time.time() < end:
                server.sendall(bytes(2_000))
                time.sleep(1)

    threading.Thread(target=serve).start()
    with open("download", "wb") as file:
        while data := client.recv(1 << 16):
            file.write(data)


def save_slowly(end):
    with open(args.out / "export.bin", "wb", buffering=0) as file:
        while time.time() < end:
            file.write(bytes(100_000))
            time.sleep(1)


def pause_after_epoch():
    """Rank 0 works once without a word, or all ranks sleep after each epoch."""
    path = args.notes / "pause"
    try:
        kind, seconds = path.read_text().split()
    except FileNotFoundError:
        return
    if kind == "sleep":
        time.sleep(SLEEP_S)
    elif RANK == 0:
        path.unlink()
        globals()[kind](time.time() + float(seconds))


# The import of torch is most of the script's own start.
note("start")
torch = importlib.import_module("torch")
checkpoint = importlib.import_module("torch.distributed.checkpoint")

torch.distributed.init_process_group("gloo")
torch.manual_seed(RANK)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(8, 8))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
part = torch.randn(args.megabytes * 250_000)
state = {"model": model.state_dict(), f"part-{RANK}": part, "step": torch.tensor(0)}

if saved := [int(it.parent.name.split("-")[1]) for it in args.out.glob("step-*/.metadata")]:
    checkpoint.load(state, checkpoint_id=args.out / f"step-{max(saved)}")
note("ready", int(state["step"]))

for step in range(int(state["step"]) + 1, 10**9):
    suffer_faults()
    time.sleep(args.step_seconds)
    model(torch.randn(4, 8)).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()
    note("step", step)
    if step % EPOCH_STEPS == 0:
        pause_after_epoch()
    if step % args.every == 0:
        part.add_(0.001)
        state["step"].fill_(step)
        checkpoint.save(state, checkpoint_id=args.out / f"step-{step}")
        note("saved", step)
        shutil.rmtree(args.out / f"step-{step - 2 * args.every}", ignore_errors=True)
