"""What it costs to move checkpoints, data sets and logs, against the targets and against rclone.

The cluster is that of `gridctl up` and `gridctl join` with their defaults: TLS, tokens and three
replicas. Each machine has its own network namespace, link and folders. Needs root.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import bytes_growth
import bytes_transfers
from bytes_cluster import Failure, SecuredCluster, say
from bytes_rclone import Rclone
from network import Network

ROOT = Path(__file__).resolve().parents[2]
# Workers join when a part needs them. Parts with few come first, so idle ones add no cost.
PARTS = {
    "processor": bytes_transfers.processor,
    "store": bytes_transfers.store,
    "idle": bytes_growth.idle,
    "memory": bytes_growth.memory,
    "growth-files": bytes_growth.files,
    "growth-saves": bytes_growth.saves,
    "growth-log": bytes_growth.log,
    "spread": bytes_transfers.spread,
    "restart": bytes_transfers.restart,
    "restore": bytes_transfers.restore,
    "data-set": bytes_transfers.data_set,
}


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--bin", type=Path, required=True, help="folder with gridctl, controld and workerd")
    add("--parts", nargs="+", choices=[*PARTS, "growth"], default=list(PARTS), help="to measure")
    add("--runs", type=int, default=5, help="of each part; a row has their medians")
    add("--peer-runs", type=int, default=5, help="of rclone to all members, at most; 0: none")
    add("--megabytes", type=int, default=1_000, help="of a checkpoint or a data set")
    add("--memory-megabytes", type=int, default=10_000, help="of the part memory")
    add("--log-megabytes", type=int, default=1_000, help="of the part growth-log")
    add("--files", type=int, default=100_000, help="of the part growth-files")
    add("--saves", type=int, default=2_000, help="of the part growth-saves")
    add("--idle-files", type=int, default=10_000, help="of the part idle")
    add("--idle-seconds", type=float, default=10, help="of each run of the part idle")
    add("--members", type=int, default=8, help="of the parts spread, restart, restore and data-set")
    add("--store-rate", default="1gbit", help="of each link in the part store")
    add("--restore-rate", default="200mbit", help="of each link in the parts restore and data-set")
    add("--rate", default="10gbit", help="of each link otherwise")
    add("--timeout", type=int, default=1_800, help="seconds for each run of a part")
    add("--folder", type=Path, default=ROOT / "target/bench-bytes", help="for the machines' disks")
    return parser.parse_args()


def time_is_up(*_):
    raise Failure("its time is up; see --timeout")


def measure(name, cluster, rclone, args):
    """Prints the row of a part. Returns whether it could be measured."""
    cluster.limit(args.rate)
    term = cluster.term()
    cluster.lost_leases = 0
    signal.alarm(args.timeout * args.runs)
    try:
        row = PARTS[name](cluster, rclone, args)
    except (Failure, subprocess.SubprocessError) as error:
        print(f"| {name} | failed | | no | | |", flush=True)
        say(f"{name}: {error}")
        return False
    finally:
        signal.alarm(0)
    elections = cluster.term() - term
    is_met = row.is_met and elections == cluster.lost_leases == 0
    cells = [*row[:3], "yes" if is_met else "no", elections, cluster.lost_leases]
    print("|", " | ".join(map(str, cells)), "|", flush=True)
    return True


def main():
    args = parse_arguments()
    names = [it for it in PARTS if it in args.parts or it.split("-")[0] in args.parts]
    signal.signal(signal.SIGALRM, time_is_up)
    args.folder.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(dir=args.folder.resolve()) as folder,
        Network(args.folder / "logs") as network,
    ):
        cluster = SecuredCluster(network, args.bin.resolve(), Path(folder))
        rclone = Rclone(cluster)
        print("| measure | result | target | met | elections | lost leases |")
        print("|---|---|---|---|---|---|", flush=True)
        failed = [name for name in names if not measure(name, cluster, rclone, args)]
        if failed:
            cluster.keep_logs(args.folder / "logs")
            sys.exit(f"failed to measure {', '.join(failed)}; see {args.folder / 'logs'}")


if __name__ == "__main__":
    main()
