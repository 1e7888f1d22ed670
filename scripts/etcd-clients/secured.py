"""What the campaigns in this folder share: three replicas with TLS on loopback, and their clients'
certificates."""

import argparse
import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from steps import run, wait_for

LOG_LINES_SHOWN = 15


def arguments(description: str | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("bin", type=Path, help="folder with controld and gridctl")
    parser.add_argument(
        "cache", type=Path, help="folder for the programs that the campaign installs"
    )
    parser.add_argument("--install-only", action="store_true", help="install them, and run nothing")
    return parser.parse_args()


def free_ports() -> Iterator[int]:
    """Stays below the ports that the kernel gives to outgoing connections."""
    for port in random.sample(range(7_000, 12_000), 1_000):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                continue
        yield port


class Cluster:
    """The replicas have the numbers 1 to 3. Other processes have names."""

    def __init__(self, programs: Path, tools: Path, folder: Path) -> None:
        self.programs = programs.resolve()
        self.tools = tools
        self.dir = folder
        self.ports = free_ports()
        self.processes: dict[int | str, subprocess.Popen[bytes]] = {}
        self.client, self.raft, self.http = (
            {node: next(self.ports) for node in (1, 2, 3)} for _ in range(3)
        )
        self.ca = folder / "certs/ca.pem"

    def start_all(self) -> None:
        hosts = "--hosts=127.0.0.1,localhost"
        run(
            self.programs / "gridctl",
            "cluster",
            "certs",
            "--nodes=1,2,3",
            hosts,
            "--dir",
            self.ca.parent,
        )
        self._make_certificate("clients", "-addext", "keyUsage=critical,keyCertSign")
        for node in self.client:
            self.start_replica(node)
        wait_for("the replicas have a leader", self.leader)

    def start_replica(self, node: int) -> None:
        peers = ",".join(
            f"{it}=127.0.0.1:{self.raft[it]}/127.0.0.1:{self.client[it]}" for it in self.client
        )
        flags = {
            "node-id": node,
            "peers": peers,
            "data-dir": self.dir / str(node),
            "client-addr": f"127.0.0.1:{self.client[node]}",
            "raft-addr": f"127.0.0.1:{self.raft[node]}",
            # controld doesn't take this spelling for loopback, so the port has TLS, as on a
            # network.
            "http-addr": f"LOCALHOST:{self.http[node]}",
            "tls-ca": self.ca,
            "tls-cert": self.ca.with_name(f"node-{node}.pem"),
            "tls-key": self.ca.with_name(f"node-{node}-key.pem"),
            "tls-client-ca": self.dir / "clients.pem",
        }
        self.start(node, self.programs / "controld", "--client-tls", *as_flags(flags))

    def start(self, name: int | str, *words: object) -> None:
        path = f"{self.tools}:{os.environ['PATH']}"
        with self.log(name).open("ab") as log:
            command = [str(word) for word in words]
            self.processes[name] = subprocess.Popen(
                command, stdout=log, stderr=log, env={**os.environ, "PATH": path}
            )

    def kill(self, name: int | str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def log(self, name: int | str) -> Path:
        return self.dir / f"{name}.log"

    def gridctl(self, *words: object, node: int = 1) -> str:
        return run(self.programs / "gridctl", "--access", self.dir / f"{node}/admin.json", *words)

    def leader(self) -> int | None:
        """Needs all replicas."""
        for node in self.client:
            status = self.curl(
                node,
                "/v3/maintenance/status",
                "-d",
                "{}",
                "-H",
                f"Authorization: {self._admin(node)}",
            )
            if status.get("leader") == str(node):
                return node
        return None

    def curl(self, node: int, path: str, *options: object) -> Any:
        url = f"https://localhost:{self.http[node]}{path}"
        return json.loads(
            run("curl", "--silent", "--noproxy", "*", "--cacert", self.ca, *options, url)
        )

    def add_user_with_certificate(self, name: str, role: str) -> tuple[Path, Path]:
        """Returns the files of the certificate and of its key."""
        signer = ("-CA", self.dir / "clients.pem", "-CAkey", self.dir / "clients-key.pem")
        certificate, key = self._make_certificate(
            name, *signer, "-addext", "basicConstraints=CA:FALSE"
        )
        self.gridctl("user", "add", name, "--role", role, "--certificate", certificate)
        return certificate, key

    def peak_memory_mib(self) -> int:
        """Returns the peak of the running replica that has used the most."""
        texts = [
            Path(f"/proc/{self.processes[node].pid}/status").read_text() for node in self.client
        ]
        return max(int(text.split("VmHWM:")[1].split()[0]) for text in texts) // 1024

    def _admin(self, node: int) -> str:
        return str(json.loads((self.dir / f"{node}/admin.json").read_text())["token"])

    def _make_certificate(self, name: str, *options: object) -> tuple[Path, Path]:
        certificate = self.dir / f"{name}.pem"
        key = self.dir / f"{name}-key.pem"
        new = ("req", "-x509", "-newkey", "rsa:2048", "-noenc", "-subj", f"/CN={name}")
        run(self.tools / "openssl", *new, "-out", certificate, "-keyout", key, *options)
        return certificate, key


def as_flags(values: dict[str, object]) -> list[str]:
    return [f"--{name}={value}" for name, value in values.items()]


@contextlib.contextmanager
def secured_cluster(programs: Path, tools: Path) -> Iterator[Cluster]:
    """Ends all processes afterwards. After a failure, it shows the ends of their logs."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory(prefix="raftgrid-etcd-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(programs, tools, Path(folder))
        try:
            cluster.start_all()
            yield cluster
        except BaseException:
            for log in sorted(cluster.dir.glob("*.log")):
                lines = log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
                print(
                    f"--- end of {log.name}", *(line[:400] for line in lines), sep="\n", flush=True
                )
            raise
        finally:
            for name in list(cluster.processes):
                cluster.kill(name)
