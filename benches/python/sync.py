"""Measures the syncs of DiLoCo with gloo, torchft and raftgrid, in turns. Needs root and iproute2.

Each trainer, replica and lighthouse has its own link, which is limited from the start. A sync lasts
from the start of a round's last push to the end of the next round's last load. So it includes the
outer optimizer. A round lasts from one last load to the next, so it also includes early pushes.

With --model, the trainers fine-tune a language model, and gloo's side flushes a checkpoint in each
sync. raftgrid has its default settings, unless a flag changes them.
"""

import argparse
import itertools
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from network import DEVICE, Network, ProcessFailed, bits_per_second
from network_cluster import CLIENT, NetworkCluster
from processor_time import ProcessorTime

ROOT = Path(__file__).resolve().parents[2]
TRAINERS = Path(__file__).resolve().parent / "sync_trainers"
LOGS = ROOT / "target" / "bench-sync"
SYSTEMS = ("gloo", "torchft", "raftgrid")
JOB = "sync"
RANDOM_3B = "random-3b"
RENDEZVOUS_PORT = 29510
POLL_S = 0.02
NOT_STORED = ("cache", "incoming")
"""Folders that a replica empties when it starts."""
LEGEND = """
busiest link: bytes of a round in one direction.
RSS: the peak of the largest process.
     With the synthetic model, raftgrid's trainers don't import PyTorch.
disk: all replicas after each sync. stored: the same without caches and temporary files.
processor: for each parameter of the synthetic model in a sync; the mean trainer + the mean worker.
busiest thread: of a worker. It also works as one of the pool, so more cores make this smaller.
SHA-256: the model after the last sync.
*: one trainer computed several shards of this round, so its first push isn't in the sync."""


@dataclass
class Result:
    syncs_s: list = field(default_factory=list)
    cells: dict = field(default_factory=dict)
    """Text for the table, by column."""


def count(text):
    """Parses 16000000, 16M or 1.2B."""
    factor = {"K": 1e3, "M": 1e6, "B": 1e9}.get(text[-1:].upper())
    return round(float(text[:-1]) * factor) if factor else int(text)


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument(
        "--bin", default=ROOT / "target" / "release", help="folder with the programs"
    )
    parser.add_argument("--parameters", type=count, default="16M", help="of the synthetic model")
    parser.add_argument("--model", help=f"a language model of Hugging Face's hub, or {RANDOM_3B}")
    parser.add_argument(
        "--lora", type=int, default=0, help="rank of its adapters; 0: all parameters train"
    )
    parser.add_argument(
        "--trainers", type=int, nargs="+", default=[4, 8], help="each has one shard"
    )
    parser.add_argument(
        "--rate", default="100mbit", help="of each link in each direction, as for tc, or `none`"
    )
    parser.add_argument("--syncs", type=int, default=3, help="syncs to measure")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="to measure")
    parser.add_argument(
        "--bits", type=int, nargs="+", choices=(32, 8, 4), default=[32], help="of raftgrid's values"
    )
    parser.add_argument("--set", metavar="KEY=VALUE", help="as for gridctl train")
    parser.add_argument("--verify", help="as for gridctl train")
    parser.add_argument(
        "--stateless", action="store_true", help="no inner state; otherwise one like Adam's"
    )
    parser.add_argument("--preset", default="lan", help="of raftgrid's replicas and workers")
    parser.add_argument(
        "--timeout", type=float, default=3600.0, help="seconds for each row of the table"
    )
    args = parser.parse_args()
    if args.model:
        args.systems = [system for system in args.systems if system != "torchft"]
    return args


def changed_settings(args):
    """Returns the flags of `gridctl train` that replace its defaults."""
    settings = {"--set": args.set, "--verify": args.verify}
    return [f"{flag}={value}" for flag, value in settings.items() if value is not None]


def model_folder(name):
    """Downloads a model, because the trainers reach no hub."""
    from huggingface_hub import snapshot_download

    return (
        name
        if name == RANDOM_3B
        else snapshot_download(name, allow_patterns=["config.json", "*.safetensors"])
    )


def megabytes(size_bytes):
    return f"{size_bytes / 1e6:,.1f} MB"


def peak_rss(pids):
    """Returns the largest peak of the processes that still run."""
    peaks_kib = [0]
    for pid in pids:
        try:
            status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
        except OSError:
            continue
        peaks_kib += map(int, re.findall(r"^VmHWM:\s*(\d+)", status, re.M))
    return f"{max(peaks_kib) / 1024:,.0f} MiB"


class Run:
    """One system with one number of trainers. The run ends with the load after its last sync."""

    def __init__(self, args, network, folder, trainers):
        self._args = args
        self._network = network
        self._folder = folder
        self._trainers = trainers
        self._rounds = args.syncs + 1
        self._events_path = folder / "events"
        self._events_path.touch()
        self._events = defaultdict(dict)
        """By kind and round: the first event of each shard. A later one belongs to a step that was
        computed twice."""
        self._flags = ["--parameters", args.parameters, "--events", self._events_path]
        self._flags += ["--stateless"] * args.stateless
        self._flags += (
            ["--model", model_folder(args.model), "--lora", args.lora] if args.model else []
        )
        self._deadline_s = time.monotonic() + args.timeout
        self._prefix = "language_model_" if args.model else ""

    def gloo(self):
        machines = self._add_machines([f"trainer-{shard}" for shard in range(self._trainers)])
        self._start_peers("with_gloo.py", machines, rendezvous=machines[0])
        return self._follow()

    def torchft(self):
        lighthouse, *machines = self._add_machines(
            ["lighthouse", *(f"trainer-{n}" for n in range(self._trainers))]
        )
        program = Path(sys.executable).with_name("torchft_lighthouse")
        flags = ("--min_replicas", self._trainers, "--bind", f"0.0.0.0:{RENDEZVOUS_PORT}")
        self._network.start(lighthouse, [program, *flags])
        self._start_peers("with_torchft.py", machines, rendezvous=lighthouse)
        return self._follow()

    def raftgrid(self, bits):
        cluster = NetworkCluster(
            self._network, self._args.bin, self._folder, self._trainers, self._args.preset
        )
        self._limit(cluster.replicas + cluster.workers)
        script = TRAINERS / f"{self._prefix}with_raftgrid.py"
        job = ["--name", JOB, "--rounds", self._rounds, "--set", "task.env.OMP_NUM_THREADS=1"]
        job += ["--shards", self._trainers, "--trainers", self._trainers]
        job += changed_settings(self._args)
        cluster.gridctl("train", script, *job, "--", *self._flags, "--bits", bits)
        # This process fails if the job does.
        self._network.start(CLIENT, cluster.gridctl_command("job", "wait", JOB), name="job")
        disks = []
        workers = []

        def after_sync():
            workers.append([ProcessorTime.of(cluster.pids[each]) for each in cluster.workers])
            disks.append((cluster.replica_disk_bytes(), cluster.replica_disk_bytes(NOT_STORED)))

        result = self._follow(after_sync)
        if not self._args.model and self._args.syncs > 1:
            result.cells.update(self._processor_cells(workers[0], workers[-1]))
        result.cells["replica RSS"] = peak_rss(
            cluster.pids[replica] for replica in cluster.replicas
        )
        result.cells["workerd RSS"] = peak_rss(cluster.pids[worker] for worker in cluster.workers)
        for column, sizes in zip(("disk, GB", "stored, GB"), zip(*disks)):
            result.cells[column] = ", ".join(f"{size / 1e9:.2f}" for size in sizes)
        described = cluster.gridctl("job", "describe", JOB)
        times = described["last_round_ms"]
        result.cells["summing, storing"] = (
            f"{times['summing'] / 1e3:.1f} s, {times['storing'] / 1e3:.1f} s"
        )
        # A second copy is stale if it arrives after the end of its round.
        result.cells["gradients sent twice"] = str(described["duplicates"] + described["stale"])
        with open(self._events_path, "rb") as file:
            self._wait_for(file, ("hash", self._args.syncs), 1)
        result.cells["SHA-256"] = self._events["hash", self._args.syncs][0]["sha256"]
        return result

    def _processor_cells(self, after_first, after_last):
        """Takes the times of the workers. The first sync is left out, because it has the start."""
        syncs = range(1, self._args.syncs)
        workers = [last.since(first) for first, last in zip(after_first, after_last)]
        trainer_s = statistics.mean(
            self._events["load", round + 1][shard]["processor_s"] - push["processor_s"]
            for round in syncs
            for shard, push in self._events["push", round].items()
        )
        worker_s = statistics.mean(worker.total_s for worker in workers) / len(syncs)
        thread_s = statistics.mean(max(each.threads_s.values()) for each in workers) / len(syncs)
        trainer_ns, worker_ns, thread_ns = (
            1e9 * seconds / self._args.parameters for seconds in (trainer_s, worker_s, thread_s)
        )
        return {
            "processor, ns": f"{trainer_ns + worker_ns:.0f} = {trainer_ns:.1f} + {worker_ns:.1f}",
            "busiest thread, ns": f"{thread_ns:.1f}",
        }

    def _add_machines(self, machines):
        for machine in machines:
            self._network.add(machine)
        self._limit(machines)
        return machines

    def _limit(self, machines):
        if self._args.rate != "none":
            self._network.limit(machines, self._args.rate)

    def _start_peers(self, script, machines, rendezvous):
        addresses = self._network.addresses
        for shard, machine in enumerate(machines):
            flags = f"--shard {shard} --shards {len(machines)} --rounds {self._rounds}"
            flags += f" --address {addresses[machine]}"
            flags += f" --rendezvous {addresses[rendezvous]}:{RENDEZVOUS_PORT}"
            command = [
                sys.executable,
                TRAINERS / (self._prefix + script),
                *self._flags,
                *flags.split(),
            ]
            # raftgrid's trainers have one thread, too.
            self._network.start(machine, command, GLOO_SOCKET_IFNAME=DEVICE, OMP_NUM_THREADS="1")

    def _follow(self, after_sync=lambda: None):
        """Waits for the syncs, and returns what all systems have in common."""
        syncs_s = []
        texts = []
        with open(self._events_path, "rb") as file:
            self._wait_for(file, ("load", 0), self._trainers)
            before = self._network.link_bytes()
            for round in range(self._args.syncs):
                self._wait_for(file, ("load", round + 1), self._trainers)
                syncs_s.append(self._last_s("load", round + 1) - self._last_s("push", round))
                pushers = {event["pid"] for event in self._events["push", round].values()}
                texts.append(f"{syncs_s[-1]:.2f}" + "*" * (len(pushers) < self._trainers))
                print(f"  sync {round + 1}: {texts[-1]} s", file=sys.stderr)
                after_sync()
        size_bytes, machine, direction = max(
            (now - then, machine, direction)
            for machine, after in self._network.link_bytes().items()
            for now, then, direction in zip(after, before[machine], ("out", "in"))
        )
        loads_s = [self._last_s("load", round) for round in range(self._rounds)]
        rounds_s = [end - start for start, end in itertools.pairwise(loads_s)]
        cells = {
            "each sync, s": ", ".join(texts),
            "round, s": f"{statistics.median(rounds_s):.2f}",
            "busiest link": f"{megabytes(size_bytes / self._args.syncs)} ({machine} {direction})",
            "trainer RSS": peak_rss(
                event["pid"] for event in self._events["load", self._args.syncs].values()
            ),
        }
        return Result(syncs_s, cells)

    def _wait_for(self, file, kind_and_round, shards):
        """Reads events until so many shards have one of this kind."""
        while len(self._events[kind_and_round]) < shards:
            line = file.readline()
            if line.endswith(b"\n"):
                event = json.loads(line)
                self._events[event["event"], event["round"]].setdefault(event["shard"], event)
                continue
            file.seek(-len(line), 1)
            self._network.check_processes()
            if time.monotonic() > self._deadline_s:
                raise TimeoutError(f"{kind_and_round} didn't come within --timeout; see {LOGS}")
            time.sleep(POLL_S)

    def _last_s(self, kind, round):
        return max(event["at_s"] for event in self._events[kind, round].values())


def measure(args, system, trainers, bits):
    """Returns None after a failure, so that the other rows are still measured."""
    print(f"{system}, {trainers} trainers, {bits} bits", file=sys.stderr)
    try:
        with (
            tempfile.TemporaryDirectory() as folder,
            Network(LOGS / f"{system}-{trainers}-{bits}") as network,
        ):
            run = Run(args, network, Path(folder), trainers)
            return run.raftgrid(bits) if system == "raftgrid" else getattr(run, system)()
    except (ProcessFailed, TimeoutError, subprocess.CalledProcessError) as error:
        print(f"  failed: {error}", file=sys.stderr)
        return None


def print_table(results):
    medians_s = {
        key: statistics.median(result.syncs_s) for key, result in results.items() if result
    }
    rows = []
    for key, result in results.items():
        system, trainers, bits = key
        row = {
            "system": system,
            "trainers": str(trainers),
            "bits": str(bits),
            "median sync, s": "failed",
        }
        if result:
            row["median sync, s"] = f"{medians_s[key]:.2f}"
            for peer in ("gloo", "torchft"):
                if peer_s := medians_s.get((peer, trainers, 32)):
                    row[f"÷ {peer}"] = f"{medians_s[key] / peer_s:.2f}"
            row.update(result.cells)
        rows.append(row)
    columns = list(dict.fromkeys(column for row in rows for column in row))
    lines = [columns, *([row.get(column, "") for column in columns] for row in rows)]
    widths = [max(map(len, cells)) for cells in zip(*lines)]
    lines.insert(1, ["-" * width for width in widths])
    for line in lines:
        print("| " + " | ".join(cell.ljust(width) for cell, width in zip(line, widths)) + " |")


def describe(args):
    if args.model:
        trained = f"LoRA of rank {args.lora}" if args.lora else "all parameters"
        print(f"\n{args.model}, {trained}, rate {args.rate}")
        return
    state = "no inner state" if args.stateless else "an inner state of Adam's size"
    print(f"\n{args.parameters:,} parameters, {state}, rate {args.rate}")
    for trainers in args.trainers if args.rate != "none" else ():
        ring_s = 2 * (trainers - 1) / trainers * 32 * args.parameters / bits_per_second(args.rate)
        print(f"an ideal ring of {trainers} trainers takes {ring_s:.2f} s")


def main():
    args = arguments()
    results = {
        (system, trainers, bits): measure(args, system, trainers, bits)
        for trainers in args.trainers
        for system in args.systems
        for bits in (args.bits if system == "raftgrid" else [32])
    }
    describe(args)
    settings = " ".join(changed_settings(args)) or "the defaults"
    print(f"raftgrid: preset {args.preset}, a job with {settings}\n")
    print_table(results)
    print(LEGEND)
    sys.exit(0 if all(results.values()) else 1)


if __name__ == "__main__":
    main()
