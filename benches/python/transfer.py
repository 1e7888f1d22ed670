"""Measures single transfers between a distant client and one replica, beside plain TCP on the same
link. Needs root and iproute2.

The rate on the link counts from 10 % to 90 % of the bytes. The whole command also includes the
start of the process, hashing and storing.
"""

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path

from network import LARGE_MTU, Network, bits_per_second
from network_cluster import SOURCES, NetworkCluster

ROOT = Path(__file__).resolve().parents[2]
CLIENTS = (sys.executable, Path(__file__).resolve().with_name("transfer_clients.py"))
LOGS = ROOT / "target" / "bench-transfer"
NAMES = ("tcp", "gridctl", "python")
DISTANT = "distant"
"""The machine of the client."""
TCP_PORT = 5201
SAMPLE_S = 0.01
FULL_SHARE = 0.9
"""Plain TCP fills the link if it reaches this share of the rate."""
BUFFER_ROUND_TRIPS = 4
"""A larger buffer of TCP holds the bytes of so many round trips. Linux uses a part for
bookkeeping."""


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument(
        "--bin", default=ROOT / "target" / "release", help="folder with the programs"
    )
    parser.add_argument("--rate", default="1gbit", help="of the link in each direction, as for tc")
    parser.add_argument("--round-trip-ms", type=float, default=50.0, help="of the link")
    parser.add_argument("--megabytes", type=int, default=256, help="of each transfer")
    parser.add_argument("--clients", nargs="+", choices=NAMES, default=NAMES, help="to measure")
    parser.add_argument(
        "--default-buffers", action="store_true", help="never enlarge TCP's buffers"
    )
    return parser.parse_args()


def write_random(path, megabytes):
    """Each upload needs new bytes, because a replica stores equal ones only once."""
    with open(path, "wb") as file:
        for _ in range(megabytes):
            file.write(os.urandom(1_000_000))
        file.flush()
        os.fsync(file.fileno())  # now, and not during the transfer


def measure(network, name, command):
    """Runs a transfer. Returns its bits per second on the link, its bytes there, and its
    seconds."""
    before = network.link_bytes()[DISTANT]
    started_s = time.monotonic()
    process = network.start(DISTANT, command, name=name, PYTHONPATH=str(SOURCES))
    samples = []
    while process.poll() is None:
        time.sleep(SAMPLE_S)
        link_bytes = max(now - then for now, then in zip(network.link_bytes()[DISTANT], before))
        samples.append((time.monotonic(), link_bytes))
    network.check_processes()
    ended_s, total_bytes = samples[-1]
    first_s, first_bytes = next(sample for sample in samples if sample[1] >= 0.1 * total_bytes)
    last_s, last_bytes = next(sample for sample in samples if sample[1] >= 0.9 * total_bytes)
    if first_s == last_s:
        sys.exit(f"{name} was too short to measure: use more --megabytes")
    return 8 * (last_bytes - first_bytes) / (last_s - first_s), total_bytes, ended_s - started_s


def tune_buffers(args, network, machines, tcp_put):
    """Enlarges TCP's buffers if plain TCP can't fill the link with the defaults."""
    rate = bits_per_second(args.rate)
    reached, _, _ = measure(network, "tcp-defaults", tcp_put)
    print(f"with Linux's default buffers, plain TCP reaches {reached / 1e6:.0f} Mbit/s")
    if args.default_buffers or reached >= FULL_SHARE * rate:
        return
    needed_bytes = int(BUFFER_ROUND_TRIPS * rate / 8 * args.round_trip_ms / 1000)
    for name in ("rmem", "wmem"):
        least, first, most = network.tcp_setting(DISTANT, name).split()
        if int(most) < needed_bytes:
            print(
                f"so the maximum of tcp_{name} is raised from {int(most):,} to {needed_bytes:,} "
                "on both machines"
            )
            for machine in machines:
                network.set_tcp_setting(machine, name, f"{least} {first} {needed_bytes}")


def run(args, network, folder):
    file = folder / "file"
    write_random(file, args.megabytes)
    if set(args.clients) == {"tcp"}:
        cluster = None
        server = "server"
        network.add(server)
    else:
        cluster = NetworkCluster(network, args.bin, folder, workers=0, preset="lan", replicas=1)
        (server,) = cluster.replicas
        cluster.gridctl("artifact", "push", __file__)  # returns when the replica is the leader
    tcp_endpoint = f"{network.addresses[server]}:{TCP_PORT}"
    network.start(server, [*CLIENTS, "tcp-serve", tcp_endpoint, file], name="tcp-server")
    network.add(DISTANT, delay_s=args.round_trip_ms / 2000)
    network.limit([DISTANT], args.rate)

    def command(client, verb):
        if client != "gridctl":
            return [
                *CLIENTS,
                f"{client}-{verb}",
                tcp_endpoint if client == "tcp" else cluster.endpoints,
                file,
            ]
        if verb == "put":
            return cluster.gridctl_command("artifact", "push", file, "from-gridctl")
        return cluster.gridctl_command("artifact", "get", "from-gridctl", folder / "copy")

    print(f"{args.megabytes} MB over {args.rate} with a round trip of {args.round_trip_ms:g} ms")
    algorithm = network.tcp_setting(DISTANT, "congestion_control")
    print(f"packets of {LARGE_MTU:,} bytes, congestion control {algorithm}")
    tune_buffers(args, network, (DISTANT, server), command("tcp", "put"))
    print("\n| transfer | on the link | whole command | bytes on the link |\n|---|---|---|---|")
    for client in args.clients:
        if client != "tcp":
            write_random(file, args.megabytes)
        for verb in ("put", "get"):
            rate, link_bytes, seconds = measure(network, f"{client}-{verb}", command(client, verb))
            whole = f"{8 * args.megabytes / seconds:.0f} Mbit/s, {seconds:.1f} s"
            print(
                f"| {client} {verb} | {rate / 1e6:.0f} Mbit/s | {whole} | "
                f"{link_bytes / 1e6:.0f} MB |",
                flush=True,
            )


def main():
    args = arguments()
    with tempfile.TemporaryDirectory() as folder, Network(LOGS, LARGE_MTU) as network:
        run(args, network, Path(folder))


if __name__ == "__main__":
    main()
