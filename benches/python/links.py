"""Measures the syncs of DiLoCo when each worker is behind a slow link. Needs root and iproute2.

A sync lasts from the end of a worker's computing to its next start. The table shows the slowest
worker. The first model travels before the links are limited, unless --cold is given. The links of
the replicas have no limit; sync.py limits them, too.
"""

import argparse
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

from network import Network
from network_cluster import NetworkCluster

ROOT = Path(__file__).resolve().parents[2]
TRAINER = ROOT / "ml-code" / "examples" / "links" / "train.py"
POLL_S = 0.05
JOB_POLL_S = 10.0
HALF_HOUR_S = 1800
QUEUE_MS = 400
"""Routers in homes have long queues."""


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument(
        "--bin", default=ROOT / "target" / "release", help="folder with the programs"
    )
    parser.add_argument("--workers", type=int, default=4, help="each has one shard")
    parser.add_argument(
        "--rate", default="10mbit", help="of each link in each direction, as for tc"
    )
    parser.add_argument(
        "--loss", type=float, default=0.0, help="share of the packets that are dropped"
    )
    parser.add_argument("--parameters", type=int, default=51_000_000, help="of the compressed job")
    parser.add_argument(
        "--plain-parameters", type=int, default=5_100_000, help="of the job in float32; 0: none"
    )
    parser.add_argument("--update-bits", type=int, default=4, help="of the compressed job")
    parser.add_argument(
        "--compute", type=float, default=600.0, help="seconds of a step; the state is sent in them"
    )
    parser.add_argument("--syncs", type=int, default=2, help="syncs to measure")
    parser.add_argument(
        "--stateless", action="store_true", help="no inner state, so --compute can be short"
    )
    parser.add_argument("--cold", action="store_true", help="limit the links from the start")
    return parser.parse_args()


def follow(network, cluster, path):
    """Yields the events of the trainers, each with the byte counters of its link."""
    checked_s = time.monotonic()
    with open(path, encoding="utf-8") as file:
        while True:
            line = file.readline()
            if line:
                event = json.loads(line)
                yield {**event, "bytes": network.link_bytes()[event["node"]]}
                continue
            time.sleep(POLL_S)
            if time.monotonic() - checked_s > JOB_POLL_S:
                checked_s = time.monotonic()
                job = cluster.gridctl("job", "describe", "links")
                if job["phase"] in ("failed", "rejected"):
                    sys.exit(f"the job failed: {job['reason']}")


def measure(args, folder, parameters, update_bits, compute_s):
    """Runs a job, and prints each sync."""
    path = folder / "events"
    path.touch()
    script = [
        "--parameters",
        parameters,
        "--update-bits",
        update_bits,
        "--compute",
        compute_s,
        "--events",
        path,
    ]
    job = [
        "--name",
        "links",
        "--shards",
        args.workers,
        "--trainers",
        args.workers,
        "--rounds",
        args.syncs + 1,
    ]
    print(f"{parameters:,} parameters, " + (f"{update_bits} bits" if update_bits else "float32"))
    with Network(folder) as network:
        cluster = NetworkCluster(
            network, args.bin, folder, args.workers, preset="wan", lossy=args.loss > 0
        )
        if args.cold:
            network.limit(cluster.workers, args.rate, QUEUE_MS)
        submitted_s = time.time()
        cluster.gridctl(
            "train", TRAINER, *job, "--verify", 0, "--", *script, *["--stateless"] * args.stateless
        )
        starts = {}
        ends = {}
        syncs = []
        for event in follow(network, cluster, path):
            round = event["round"]
            (starts if event["event"] == "start" else ends).setdefault(round, {}).setdefault(
                event["node"], event
            )
            if event["event"] != "start" or len(starts[round]) < args.workers:
                continue
            if round == 0:
                how = "limited" if args.cold else "not limited"
                print(f"  first model ({how}): {event['at'] - submitted_s:.1f} s", flush=True)
                network.limit(cluster.workers, args.rate, QUEUE_MS)
                network.loss = args.loss
                continue
            pairs = [(end, starts[round][node]) for node, end in ends[round - 1].items()]
            syncs.append(max(start["at"] - end["at"] for end, start in pairs))
            up, down = (
                max(start["bytes"][way] - end["bytes"][way] for end, start in pairs)
                for way in (0, 1)
            )
            print(
                f"  sync {round}: {syncs[-1]:.1f} s, {up / 1e6:.1f} MB up, {down / 1e6:.1f} MB down",
                flush=True,
            )
            if round == args.syncs:
                break
        for worker in cluster.workers:
            up, down = (
                now - then
                for now, then in zip(network.link_bytes()[worker], starts[0][worker]["bytes"])
            )
            print(f"  {worker}, with its states: {up / 1e6:.1f} MB up, {down / 1e6:.1f} MB down")
    sync_s = statistics.mean(syncs)
    print(
        f"  computing: {compute_s / (compute_s + sync_s):.1%} with steps of {compute_s:g} s, which were measured;"
    )
    print(
        f"  {HALF_HOUR_S / (HALF_HOUR_S + sync_s):.1%} with steps of 30 minutes and the same syncs",
        flush=True,
    )


def main():
    args = arguments()
    print(f"{args.workers} workers, links of {args.rate}, loss {args.loss:.0%}")
    for parameters, update_bits in (
        (args.parameters, args.update_bits),
        (args.plain_parameters, 0),
    ):
        if parameters:
            with tempfile.TemporaryDirectory() as folder:
                measure(
                    args,
                    Path(folder),
                    parameters,
                    update_bits,
                    args.compute * parameters / args.parameters,
                )


if __name__ == "__main__":
    main()
