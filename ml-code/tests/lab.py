"""Machines from `gridctl up` and `gridctl join`, each at its own loopback address."""

import contextlib
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys

from dev_cluster import BIN, COMMAND_TIMEOUT_S, SOURCES, wait_until

PORTS = "12001,12002,12003"
"""They are below those of dev clusters."""
RESERVATION_PORT = 12000


class Machine:
    """A home folder and an address. Commands run there as they do in the shell of its user."""

    def __init__(self, home, address, ports, programs=BIN, sources=SOURCES):
        self.home = home
        self.address = address
        self.ports = ports
        self.programs = programs
        self.prefix = []
        """A command that runs each gridctl."""
        self.folder = home / ".local/share/raftgrid"
        home.mkdir(parents=True, exist_ok=True)
        own = {name: text for name, text in os.environ.items() if not name.startswith("XDG_")}
        self.environ = {**own, "HOME": str(home), "USER": "ada", "PYTHONPATH": str(sources)}

    def start(self, *command, python=sys.executable):
        """Runs `up` or a line of `join` for the first time, and returns its JSON."""
        place = ["--address", self.address, "--ports", self.ports, "--name", self.home.name]
        return self.json(*command, *place, "--python", python)

    def join(self, line, **options):
        return self.start(*shlex.split(line)[1:], **options)

    def command(self, *args):
        return [*self.prefix, f"{self.programs}/gridctl", *map(str, args)]

    def run(self, *args, check=True, stdin=""):
        done = subprocess.run(
            self.command(*args),
            env=self.environ,
            cwd=self.home,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
        )
        assert not check or done.returncode == 0, f"{args}: {done.stdout}{done.stderr}"
        return done

    def json(self, *args, check=True):
        return json.loads(self.run("-o", "json", *args, check=check).stdout)

    def wait_for_phase(self, job, *phases):
        """Waits until the job is in one of the phases, and has no running task."""

        def is_there():
            found = self.json("job", "describe", job)
            assert found["phase"] in (*phases, "init", "running", "storing"), found
            is_busy = any(task["status"] in ("assigned", "running") for task in found["tasks"])
            return found["phase"] in phases and not is_busy

        wait_until(is_there)

    def restart_with(self, file, setting):
        """Appends lines to a file of settings."""
        self.run("down")
        with open(self.folder / file, "a") as settings:
            settings.write(f"{setting}\n")
        self.run("up")

    def kill(self):
        """Ends the machine's processes as a crash does."""
        for pid in self.processes():
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not self.processes())

    def lose(self):
        """The machine crashes, and comes back with an empty disk."""
        self.kill()
        wait_until(lambda: shutil.rmtree(self.home, ignore_errors=True) or not self.home.exists())
        self.home.mkdir()

    def shell(self, script, *flags, check=True):
        """Runs a task, and returns how gridctl has ended."""
        return self.run("task", "run", *flags, "--", "sh", "-c", script, check=check)

    def read(self, artifact):
        self.run("artifact", "get", artifact, "fetched")
        content = (self.home / "fetched").read_bytes()
        (self.home / "fetched").unlink()
        return content

    def push(self, name, content):
        (self.home / name).write_bytes(content)
        self.run("artifact", "push", name, name)

    def invite_replica(self):
        return self.json("member", "invite")["line"]

    def roles(self):
        return {member["node_id"]: member["role"] for member in self.json("member", "ls")}

    def wait_until_green(self):
        """The doctor asks each replica only once, with a short timeout."""
        wait_until(lambda: self.run("cluster", "doctor", check=False).returncode == 0)

    def processes(self):
        """Returns the ids of the processes that were started with this machine's settings."""
        settings = f"--config\0{self.folder}/".encode()
        return [int(pid) for pid in os.listdir("/proc") if settings in _command_line(pid)]


class Lab:
    """Makes machines in a folder. Each gets a loopback address that no other test has."""

    def __init__(self, folder):
        self.folder = folder
        self.machines = []
        self._reserved = []

    def machine(self, name, **options):
        self.machines.append(Machine(self.folder / name, self.address(), PORTS, **options))
        return self.machines[-1]

    def address(self):
        while True:
            address = "127.2.{}.{}".format(*(1 + byte % 250 for byte in os.urandom(2)))
            with contextlib.suppress(OSError):
                self._reserved.append(socket.create_server((address, RESERVATION_PORT)))
                return address

    def found(self, *names):
        """Starts a cluster with fast timing, and returns its machines."""
        machines = [self.machine(name) for name in names]
        first, *others = machines
        self.line = first.start("up", "--preset", "local")["line"]
        for machine in others:
            machine.join(self.line)
        return machines

    def colleague(self, admin, name, role="submitter", group="shared"):
        """Returns the laptop of a new user."""
        laptop = self.machine(name)
        rights = ["--role", role, "--group", group]
        admin.run("user", "add", name, *rights, "--out", laptop.home / "access.json")
        laptop.run("login", "access.json")
        return laptop

    def close(self):
        for machine in self.machines:
            machine.kill()
        for reserved in self._reserved:
            reserved.close()


def _command_line(pid):
    try:
        with open(f"/proc/{int(pid)}/cmdline", "rb") as file:
            return file.read()
    except (OSError, ValueError):
        return b""
