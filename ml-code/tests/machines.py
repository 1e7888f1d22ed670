"""Workers with their own disks. With one disk for all, a lost file would still be there."""

import shutil
import subprocess
import sys

import pytest
from dev_cluster import BIN, DevCluster, wait_until

OWN_MOUNTS = ["unshare", "--user", "--map-root-user", "--mount"]


def require_mounts():
    if not BIN:
        pytest.skip("RAFTGRID_BIN must name the folder with gridctl, controld and workerd")
    if subprocess.run([*OWN_MOUNTS, "true"], check=False).returncode != 0:
        pytest.skip("needs user namespaces")


class Machines:
    """A cluster whose workers see different files at the same path, `disk`."""

    def __init__(self, folder, names=("a", "b"), flags=()):
        self.flags = flags
        self.grid = DevCluster(folder / "cluster")
        self.folder = folder
        self.disk = folder / "disk"
        self.disk.mkdir()
        self.processes = {}
        self.grid.up(workers=0, slots=1)
        for name in names:
            self.start(name)

    def path_on(self, name, path):
        """Returns where the test finds a path of a machine."""
        return self.folder / name / path.relative_to(self.disk)

    def start(self, name, size=None):
        """Starts a machine with an empty disk. `path_on` can't see one with a size, such as 70m."""
        own = self.folder / name
        shutil.rmtree(own, ignore_errors=True)
        own.mkdir()
        kind = f"-t tmpfs -o size={size}" if size else "--bind"
        mount = ["sh", "-c", f'mount {kind} "$0" "$1" && shift && exec "$@"', own, self.disk]
        flags = ["--node-id", name, "--dir", self.disk / "worker", "--checkpoint-dir", self.disk]
        flags += ["--endpoints", self.grid.endpoints(), "--python", sys.executable, "--slots", "1"]
        flags += ["--preset", "local", "--http-addr", "off", *self.flags]
        words = [*OWN_MOUNTS, *mount, f"{BIN}/workerd", *flags]
        self.processes[name] = subprocess.Popen(words, env=self.grid.environ)
        wait_until(lambda: any(node["node"] == name for node in self.grid.json("node", "ls")))

    def replace(self, *names):
        """Kills these machines, or all, and starts new ones with their names."""
        names = names or list(self.processes)
        self.kill(names)
        for name in names:
            self.start(name)

    def kill(self, names):
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes[name].wait()

    def stop(self):
        self.kill(list(self.processes))
        self.grid.run("dev", "down", check=False)
