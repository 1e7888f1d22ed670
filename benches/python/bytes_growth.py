"""The parts of bytes.py that show how costs grow: with files, saves, a log, a size, and time."""

import statistics
import subprocess
import time
import zlib

from bytes_cluster import REPLICAS, Failure, say
from bytes_gang import Gang
from bytes_member import LINE_BYTES
from bytes_meter import MB, Meter, Row, medians

MIB = 1 << 20
MEMBERS = 2
SMALL_FILE_BYTES = 1_000
FILES_OF_A_SHARD = 4
GROWTH_MAX = 12
SETTLE_S = 2


def cost(meter, workers):
    """Returns the seconds, the processor seconds, and the MB that the workers have sent."""
    seconds = time.monotonic() - meter.began
    meter.read()
    return [seconds, meter.processor_s(), sum(map(meter.sent, workers)) / MB]


def growth_row(measure, runs):
    """Each run has the `cost` of a tenth, followed by that of the whole."""
    costs = medians(runs)
    units = ["s", "processor s", "MB sent"]
    pairs = list(zip(costs, costs[len(units) :]))
    # Processor time comes in ticks, so a tiny run may have none.
    ratios = [whole / max(tenth, 0.01) for tenth, whole in pairs]
    result = "; ".join(
        f"{whole:,.1f} against {tenth:,.1f} {unit}: {ratio:.1f} times"
        for (tenth, whole), unit, ratio in zip(pairs, units, ratios)
    )
    target = f"at most {GROWTH_MAX} times"
    return Row(f"{measure}, against a tenth", result, target, max(ratios) <= GROWTH_MAX)


def files(cluster, _rclone, args):
    def one_save(count):
        with Gang(cluster, MEMBERS) as gang:
            meter = Meter(cluster)
            seconds = gang.store(SMALL_FILE_BYTES, count // MEMBERS)
            _, *others = cost(meter, gang.workers)
            gang.check_stored()
        return [seconds, *others]

    runs = [one_save(args.files // 10) + one_save(args.files) for _ in range(args.runs)]
    return growth_row(f"{args.files:,} files", runs)


def saves(cluster, _rclone, args):
    def all_saves():
        costs = []
        with Gang(cluster, MEMBERS) as gang:
            meter = Meter(cluster)
            for number in range(1, args.saves + 1):
                gang.store(SMALL_FILE_BYTES, FILES_OF_A_SHARD)
                if number in (args.saves // 10, args.saves):
                    costs += cost(meter, gang.workers)
                    say(f"{number} saves are stored")
            gang.check_stored()
        return costs

    return growth_row(f"{args.saves:,} saves", [all_saves() for _ in range(args.runs)])


def log(cluster, _rclone, args):
    def one_log(size):
        with Gang(cluster, 1, flags=()) as gang:
            meter = Meter(cluster)
            expected = gang.ask("print_lines", size)
            # The process that watches the script ends with it.
            meter.read()
            gang.finish()
            costs = cost(meter, gang.workers)
            if stored_lines_checksum(cluster, f"{gang.name}/member-0") != expected:
                raise Failure(f"the stored log of {size:,} bytes differs from the printed one")
        return costs

    size = args.log_megabytes * MB
    runs = [one_log(size // 10) + one_log(size) for _ in range(args.runs)]
    return growth_row(f"a log of {args.log_megabytes:,} MB", runs)


def stored_lines_checksum(cluster, task):
    """Leaves out the worker's own notes."""
    checksum = 0
    with subprocess.Popen(cluster.command("task", "logs", task), stdout=subprocess.PIPE) as reader:
        for line in reader.stdout:
            if len(line) == LINE_BYTES and b" " not in line:
                checksum = zlib.crc32(line, checksum)
    return checksum


def memory(cluster, _rclone, args):
    def store_and_restore():
        with Gang(cluster, 1) as gang:
            meter = Meter(cluster)
            gang.store(args.memory_megabytes * MB)
            meter.read()
            gang.empty_the_disks()
            gang.resume()
            meter.read()
            gang.check_restored()
        return [meter.peak_bytes(*machines) / MIB for machines in (gang.workers, REPLICAS)]

    worker, replica = medians(store_and_restore() for _ in range(args.runs))
    return Row(
        f"peak memory while {args.memory_megabytes:,} MB are stored and restored",
        f"worker {worker:.0f} MiB; largest replica {replica:.0f} MiB",
        "below 512 MiB",
        max(worker, replica) < 512,
    )


def idle(cluster, _rclone, args):
    shares = []
    with Gang(cluster, 1) as gang:
        gang.store(SMALL_FILE_BYTES, args.idle_files)
        time.sleep(SETTLE_S)
        for _ in range(args.runs):
            meter = Meter(cluster)
            time.sleep(args.idle_seconds)
            shares.append(meter.read().processor_s(*gang.workers) / args.idle_seconds)
        gang.check_stored()
    percent = 100 * statistics.median(shares)
    measure = f"a worker with a folder of {args.idle_files:,} files that doesn't change"
    return Row(measure, f"{percent:.1f} % of a core", "below 2 %", percent < 2)
