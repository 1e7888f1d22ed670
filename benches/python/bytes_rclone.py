"""The peer: rclone copies to or from one `rclone serve webdav`, over TLS and with its defaults."""

import contextlib
import os
import resource
import subprocess
import tempfile
import time
from pathlib import Path

from bytes_cluster import PEER, Failure
from bytes_gang import compare
from bytes_member import checksums, write_files
from processor_time import ProcessorTime

PORT = 8443


class Rclone:
    def __init__(self, cluster):
        self.download_times_s = []
        """Of all runs so far. A restore and a data set are the same work for rclone."""
        self._network = cluster.network
        self._folder = cluster.folder / PEER
        self._address = cluster.network.addresses[PEER]
        self._key = self._folder / "key.pem"
        self._certificate = self._folder / "certificate.pem"

    def upload(self, machine, size):
        """Returns the processor seconds of the client and of the server, for one new file."""
        with self._server() as (folder, server):
            expected = write_files(folder / machine, "shard", 1, size)
            server_before = ProcessorTime.of(server.pid)
            client_before_s = _children_s()
            self._copy({machine: [folder / machine, ":webdav:"]})
            client_s = _children_s() - client_before_s
            server_s = ProcessorTime.of(server.pid).since(server_before).total_s
            compare(checksums(folder / "served"), expected, "rclone's copy")
        return client_s, server_s

    def download(self, machines, size):
        """All machines fetch the same new files at once. Adds the time to `download_times_s`."""
        with self._server(files=len(machines), size=size) as (folder, _):
            expected = checksums(folder / "served")
            began = time.monotonic()
            self._copy({machine: [":webdav:", folder / machine] for machine in machines})
            self.download_times_s.append(time.monotonic() - began)
            for machine in machines:
                compare(checksums(folder / machine), expected, "rclone's copy")

    def _copy(self, paths_by_machine):
        flags = ["--config", os.devnull, "--ca-cert", self._certificate]
        flags += ["--webdav-url", f"https://{self._address}:{PORT}"]
        # Without this, rclone would use a proxy of the environment.
        clients = [
            self._network.start(
                it, ["rclone", "copy", *flags, *paths], f"rclone-{it}", NO_PROXY="*"
            )
            for it, paths in paths_by_machine.items()
        ]
        try:
            if any(client.wait() for client in clients):
                raise Failure("rclone has failed")
        finally:
            for client in clients:
                client.kill()

    @contextlib.contextmanager
    def _server(self, files=0, size=0):
        """Yields a new folder, and the process that serves its subfolder `served`."""
        self._make_certificate()
        with tempfile.TemporaryDirectory(dir=self._folder) as name:
            served = Path(name, "served")
            write_files(served, "shard", files, size // max(1, files))
            flags = ["--config", os.devnull, "--addr", f"{self._address}:{PORT}"]
            flags += ["--cert", self._certificate, "--key", self._key]
            server = self._network.start(PEER, ["rclone", "serve", "webdav", served, *flags])
            try:
                while not self._network.output(PEER, ["ss", "-Hltn", f"sport = {PORT}"]):
                    if server.poll() is not None:
                        raise Failure("rclone's server has ended")
                    time.sleep(0.05)
                yield served.parent, server
            finally:
                server.kill()
                server.wait()

    def _make_certificate(self):
        words = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split()
        words += ["-subj", "/CN=rclone", "-addext", f"subjectAltName=IP:{self._address}"]
        words += ["-keyout", self._key, "-out", self._certificate]
        subprocess.run(words, check=True, capture_output=True)


def _children_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
