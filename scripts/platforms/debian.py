"""Machines for campaigns: a clean Debian system each, in a network namespace, with a plain user."""

import json
import platform
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

from box import CHECKOUT, shell
from steps import TIMEOUT_S, run, wait_for

sys.path.append(str(CHECKOUT / "benches/python"))
from network import DEVICE, Network

PYTHON_OF = {"bookworm": "3.11", "trixie": "3.13"}
"""By release of Debian."""
JOB_PACKAGES = "scikit-learn"
PIP_SETTINGS = "[global]\nno-index = true\nfind-links = /packages/index\n"
ENTER = """
root=$1
hostname "$2"
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
exec chroot "$root" setpriv --reuid=user --regid=user --init-groups --reset-env bash -lec "cd; $3"
"""


def make_index(folder: Path, dist: Path) -> None:
    """Downloads the packages of raftgrid and of the jobs, for the Python of each release. The
    machines have no other network than their own."""
    [wheel] = dist.glob("*linux*.whl")
    own_platform = wheel.stem.rpartition("-")[2]
    older = (f"{it}_{platform.machine()}" for it in ("manylinux_2_28", "manylinux2014"))
    flags = [f"--platform={it}" for it in (own_platform, *older)]
    flags += ["--quiet", "--only-binary=:all:", f"--dest={folder}"]
    for version in PYTHON_OF.values():
        download = [sys.executable, "-m", "pip", "download", f"--python-version={version}"]
        run(*download, *flags, wheel, JOB_PACKAGES)
    (folder / wheel.name).unlink()


def bootstrap(root: Path, release: str, dist: Path, index: Path) -> None:
    """Makes a system with Python. /packages has ours, and the folder of `make_index`."""
    shell(f"""
        here={CHECKOUT}/scripts/package; . $here/common.sh
        suite={release} bootstrap {root} --include=passwd,python3-venv,systemd-standalone-sysusers
        chroot {root} useradd --create-home --shell /bin/bash user
        install -D -m 644 -t {root}/packages {dist}/*linux*.whl {dist}/*.deb
        install -D -m 644 -t {root}/packages/index {index}/*""")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "etc/pip.conf").write_text(PIP_SETTINGS)


class Machine:
    """`delay_s` applies to each direction of its link."""

    def __init__(self, network: Network, name: str, system: Path, delay_s: float = 0.0) -> None:
        self.name = name
        self.address = network.add(name, delay_s=delay_s)
        self._network = network
        self._root = system.with_name(name)
        shell(f"cp -a {system} {self._root}")

    def install_wheel(self) -> None:
        self.run("python3 -m venv .venv; .venv/bin/pip install --quiet /packages/*.whl")
        self.run("echo 'PATH=~/.venv/bin:$PATH' >>.profile")

    def install_debian_packages(self) -> None:
        shell(f"chroot {self._root} sh -c 'dpkg --install /packages/*.deb'")

    def run(self, script: str) -> str:
        """Runs a script as the user, and returns its output. Raises ChildProcessError."""
        command = ["timeout", str(TIMEOUT_S), "unshare", "--mount", "--uts", "sh", "-ec", ENTER]
        try:
            output = self._network.output(self.name, [*command, "", self._root, self.name, script])
        except subprocess.CalledProcessError as error:
            log = self._root / "home/user/.local/share/raftgrid/log"
            tail = log.read_text(errors="replace")[-2_000:] if log.exists() else ""
            raise ChildProcessError(f"{script[:80]} failed on {self.name}\n{tail}") from error
        return output.decode()

    def gridctl(self, words: str) -> Any:
        return json.loads(self.run(f"gridctl -o json {words}"))

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p $(dirname {path}); printf %s {shlex.quote(text)} >{path}")

    def crash(self) -> None:
        self._network.kill(self.name)
        listening = ["ss", "--no-header", "--listening", "--tcp"]
        wait_for(f"{self.name} is down", lambda: not self._network.output(self.name, listening))

    def vanish(self) -> None:
        """Crashes, and no longer answers any packet."""
        self._network.output(self.name, ["ip", "link", "set", DEVICE, "down"])
        self.crash()


def join_line(printed: str) -> str:
    [line] = (it for it in printed.splitlines() if it.startswith("gridctl join "))
    return line


__all__ = ["Machine", "Network", "bootstrap", "join_line", "make_index"]
