"""The parts of bytes.py that move one checkpoint or one data set."""

import shutil
import statistics
import time

from bytes_cluster import REPLICAS, Failure, say
from bytes_gang import Gang
from bytes_member import write_files
from bytes_meter import GB, MB, Meter, Row, medians
from network import bits_per_second

CODED = 1.5
"""Bytes of fragments for each byte, with three replicas."""
AFTERMATH_S = 1
"""Work that follows a commit counts, too."""
METERED_POLL_S = 1
"""Each question costs a replica a handshake."""
OVERHEAD = 1.1
"""Headers, and acknowledgements of what a member sends to others."""
START_BYTES_MAX = 5 * MB
"""What a start may read and receive beside the checkpoint, such as Python's own files."""


def metered_store(cluster, gang, size):
    meter = Meter(cluster)
    gang.store(size // len(gang.workers), poll_s=METERED_POLL_S)
    time.sleep(AFTERMATH_S)
    return meter.read()


def processor(cluster, rclone, args):
    size = args.megabytes * MB
    runs = []
    with Gang(cluster, 1) as gang:
        [writer] = gang.workers
        for _ in range(args.runs):
            meter = metered_store(cluster, gang, size)
            replicas = sorted(map(meter.processor_s, REPLICAS), reverse=True)
            peer = rclone.upload(writer, size)
            seconds = [meter.processor_s(), sum(peer), meter.processor_s(writer), *replicas, *peer]
            runs.append([it * GB / size for it in seconds])
            say(f"processor seconds for each GB: {runs[-1][0]:.2f}; rclone: {runs[-1][1]:.2f}")
        gang.check_stored()
    ours, theirs, worker, *replicas, client, server = medians(runs)
    result = (
        f"{ours:.2f} (worker {worker:.2f}; replicas {', '.join(f'{it:.2f}' for it in replicas)}); "
        f"rclone {theirs:.2f} (client {client:.2f}; server {server:.2f}): {ours / theirs:.2f} times"
    )
    measure = "processor seconds for each stored GB"
    return Row(measure, result, "at most 0.5 times rclone's", ours <= theirs / 2)


def store(cluster, _rclone, args):
    size = args.megabytes * MB
    with Gang(cluster, 1) as gang:
        cluster.limit(args.store_rate)
        times_s = [gang.store(size) for _ in range(args.runs)]
        say(f"stored after {', '.join(f'{it:.1f}' for it in times_s)} s")
        cluster.limit(args.rate)
        gang.check_stored()
    seconds = statistics.median(times_s)
    limit_s = CODED * size * 8 / bits_per_second(args.store_rate)
    return Row(
        f"from the end of a save of {args.megabytes:,} MB until it is stored, at {args.store_rate}",
        f"{seconds:.1f} s: {seconds / limit_s:.2f} times the limit of {limit_s:.1f} s",
        "at most 1.2 times",
        seconds <= 1.2 * limit_s,
    )


def spread(cluster, _rclone, args):
    size = args.megabytes * MB
    with Gang(cluster, args.members) as gang:
        meters = [metered_store(cluster, gang, size) for _ in range(args.runs)]
        gang.check_stored()
    received = medians(sorted(map(meter.received, REPLICAS), reverse=True) for meter in meters)
    ratio = received[0] / (CODED * size / len(REPLICAS))
    return Row(
        f"bytes to each replica when {args.members} members store {args.megabytes:,} MB",
        f"{', '.join(f'{it / MB:,.0f}' for it in received)} MB: {ratio:.2f} times a third",
        "at most 1.2 times a third of the fragments",
        ratio <= 1.2,
    )


def restart(cluster, _rclone, args):
    size = args.megabytes * MB
    lacked = size - size // args.members
    runs = [restart_twice(cluster, args.members, size) for _ in range(args.runs)]
    received, received_again, read_again = medians(runs)
    return Row(
        f"a restart of one member of {args.members}, with {args.megabytes:,} MB",
        f"each other one lacks {lacked / MB:,.0f} MB and receives up to {received / MB:,.0f} MB; "
        f"if it lacks nothing, it receives {received_again / MB:.1f} MB "
        f"and reads {read_again / MB:.1f} MB",
        "only files that they lack, and no hashing again",
        received <= OVERHEAD * lacked + START_BYTES_MAX
        and max(received_again, read_again) <= START_BYTES_MAX,
    )


def restart_twice(cluster, members, size):
    """In the first restart, members read their files for each other. So only the second one, in
    which they lack nothing, can show that they hash nothing."""
    with Gang(cluster, members) as gang:
        gang.store(size // members)
        others = gang.nodes[:-1]
        meters = []
        for _ in range(2):
            meter = Meter(cluster)
            gang.crash(members - 1)
            meters.append(meter.read())
            if gang.nodes[:-1] != others:
                raise Failure(f"the ranks have moved from {others} to {gang.nodes[:-1]}")
        gang.check_restored()
    first, second = meters
    counters = (first.received, second.received, second.read_bytes)
    return [max(map(counter, others)) for counter in counters]


def restore(cluster, rclone, args):
    size = args.megabytes * MB
    times_s = []
    with Gang(cluster, args.members) as gang:
        gang.store(size // args.members)
        cluster.limit(args.restore_rate)
        for run in range(args.runs):
            gang.empty_the_disks()
            meter = Meter(cluster)
            gang.resume()
            times_s.append(cold_start_s(gang, meter, size))
            gang.check_restored()
            take_turn(rclone, run, gang.workers, args)
    return download_row("a restore", times_s, rclone, args)


def data_set(cluster, rclone, args):
    size = args.megabytes * MB
    workers = cluster.need_workers(args.members)
    source = cluster.folder / "data-set"
    times_s = []
    for run in range(args.runs):
        cluster.limit(args.rate)
        expected = write_files(source, "rows", args.members, size // args.members)
        cluster.gridctl("artifact", "push", source, "rows")
        shutil.rmtree(source)
        cluster.limit(args.restore_rate)
        meter = Meter(cluster)
        with Gang(cluster, args.members, ["--input", "data=rows"]) as gang:
            times_s.append(cold_start_s(gang, meter, size))
            gang.check_members("data", expected)
            gang.finish()
            cluster.gridctl("artifact", "rm", "--all", "rows")
        # The caches of all workers share one disk here, and no later run needs these files.
        for cached in list(cluster.folder.glob("worker-*/**/rows*.bin")):
            cached.unlink(missing_ok=True)
        take_turn(rclone, run, workers, args)
    return download_row("a data set", times_s, rclone, args)


def cold_start_s(gang, meter, size):
    meter.read()
    if min(map(meter.received, gang.workers)) < size:
        raise Failure("a member had some of the files already")
    say(f"the replicas have sent {sum(map(meter.sent, REPLICAS)) / size:.2f} bytes for each byte")
    return gang.start_s


def take_turn(rclone, run, machines, args):
    if len(rclone.download_times_s) <= run < args.peer_runs:
        rclone.download(machines, args.megabytes * MB)
        say(f"rclone has needed {rclone.download_times_s[-1]:.1f} s")


def download_row(what, times_s, rclone, args):
    seconds = statistics.median(times_s)
    limit_s = args.megabytes * MB * 8 / bits_per_second(args.restore_rate)
    result = f"{seconds:.1f} s: {seconds / limit_s:.2f} times the {limit_s:.1f} s of one link"
    target = "at most 1.5 times"
    is_met = seconds <= 1.5 * limit_s
    if rclone.download_times_s:
        peer_s = statistics.median(rclone.download_times_s)
        result += f"; rclone {peer_s:.1f} s: {peer_s / seconds:.1f} times as long"
        target += ", and 4 times faster than rclone"
        is_met = is_met and peer_s >= 4 * seconds
    measure = f"{what} of {args.megabytes:,} MB for {args.members} members, at {args.restore_rate}"
    return Row(measure, result, target, is_met)
