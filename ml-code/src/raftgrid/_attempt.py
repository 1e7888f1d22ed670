"""An attempt of a task that `raftgrid.agent` runs as a process.

The process begins with a few lines of Python. They make sure that it dies with the worker, set its
limits, and then replace themselves by the task's program.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import queue
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, BinaryIO, Callable, Dict, List, Mapping, Optional, Set, Tuple

import grpc

from . import _exit_code, _status, _tree
from ._access import Access
from ._attempt_log import AttemptLog, OutputReader, write_stdin
from ._bundle import BundleError, unpack
from ._client import Client
from ._groups import key_prefix
from ._node import NODES, LeasedTask
from ._proto import artifact_pb2, artifact_pb2_grpc, task_pb2, types_pb2
from ._wire_limits import REASON_BYTES_MAX
from .errors import RaftgridError, Unavailable

ARTIFACTS = artifact_pb2_grpc.ArtifactServiceStub

CREDENTIALS = {
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AZURE_CLIENT_SECRET",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_CONNECTION_STRING",
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "CONSUL_HTTP_TOKEN",
    "CONSUL_TOKEN",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "NOMAD_LICENSE",
    "NOMAD_TOKEN",
    "VAULT_TOKEN",
}
"""Variables of the worker that tasks don't inherit. crates/worker/worker/src/process/environment.rs has the same."""

_log = logging.getLogger("raftgrid.agent")

# Arguments: process id of the worker, tag, limits as JSON, program, arguments of the program.
# PR_SET_PDEATHSIG is 1. 10 is RLIMIT_LOCKS, which Linux no longer enforces and some sandboxes don't
# know. Its soft value is the tag of the attempt: all processes of the task inherit it, also those
# that leave the process group or clear their environment.
_SHIM = """
import ctypes, json, os, resource, signal, sys
ctypes.CDLL(None, use_errno=True).prctl(1, signal.SIGKILL, 0, 0, 0)
if os.getppid() != int(sys.argv[1]):
    sys.exit("raftgrid: the worker is gone")
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
try:
    resource.setrlimit(10, (int(sys.argv[2]), resource.getrlimit(10)[1]))
except (OSError, ValueError):
    pass
for name, most, grace in json.loads(sys.argv[3]):
    kind = getattr(resource, name)
    ceiling = resource.getrlimit(kind)[1]
    top = (1 << 63) - 1 if ceiling == resource.RLIM_INFINITY else ceiling
    resource.setrlimit(kind, (min(most, top), min(most + grace, top)))
try:
    os.execvp(sys.argv[4], sys.argv[4:])
except FileNotFoundError:
    print(f"raftgrid: program `{sys.argv[4]}` does not exist on this worker", file=sys.stderr)
    sys.exit(127)
except OSError as error:
    print(f"raftgrid: failed to run `{sys.argv[4]}`: {error}", file=sys.stderr)
    sys.exit(126)
"""


class CannotStart(Exception):
    """The task can't be started. `node_failed` means that another worker may be able to."""

    def __init__(self, code: int, reason: str, node_failed: bool = False) -> None:
        super().__init__(reason)
        self.code = code
        self.node_failed = node_failed


class Spawner:
    """Starts all processes on one thread that never ends. The kernel would kill them at the end of
    the thread that started them, not of the process."""

    def __init__(self) -> None:
        self._requests: "queue.Queue[Tuple[Dict[str, Any], queue.Queue[Any]]]" = queue.Queue()
        threading.Thread(target=self._run, name="spawner", daemon=True).start()

    def _run(self) -> None:
        while True:
            arguments, result = self._requests.get()
            try:
                result.put(subprocess.Popen(**arguments))
            except Exception as error:  # depends on the task, and must not end this thread
                result.put(error)

    def start(self, **arguments: Any) -> "subprocess.Popen[bytes]":
        """Calls `subprocess.Popen(**arguments)`, and raises the same exceptions."""
        result: "queue.Queue[Any]" = queue.Queue()
        self._requests.put((arguments, result))
        child = result.get()
        if isinstance(child, Exception):
            raise child
        return child


def folder_tag(folder: Path) -> int:
    """Returns the upper half of the tags of all attempts in a worker's folder."""
    return int.from_bytes(hashlib.sha256(os.fsencode(folder)).digest()[:4], "big") >> 1


def kill_processes(is_wanted: Callable[[int], bool]) -> int:
    """Kills all processes with such a tag, and returns their number."""
    found = 0
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            tag = re.search(r"^Max file locks +(\d+)", (entry / "limits").read_text(), re.MULTILINE)
            if tag is None or not is_wanted(int(tag[1])):
                continue
            state, *_, threads = (entry / "stat").read_text(errors="replace").rpartition(")")[2].split()[:18]
            if state not in "ZX" or int(threads) > 1:
                os.kill(int(entry.name), signal.SIGKILL)
                found += 1
        except OSError:
            pass  # the process has ended, or belongs to another user
    return found


def one_line(text: str) -> str:
    """Returns the first line that isn't empty, without control characters and cut to the length of
    a reason."""
    line = next((line.strip() for line in text.splitlines() if line.strip()), "")
    return "".join(c if c.isprintable() else " " for c in line).encode()[:REASON_BYTES_MAX].decode("utf-8", "ignore")


def _can_set(key: str, value: str) -> bool:
    """Returns whether a task can set this environment variable."""
    valid = bool(key) and "=" not in key and "\0" not in key + value
    return valid and not key.startswith("RAFTGRID_")


def inherited_variables(own: Mapping[str, str], pass_env: Set[str]) -> Dict[str, str]:
    """Returns the part of the worker's environment that tasks inherit."""
    hidden = CREDENTIALS - pass_env
    return {key: value for key, value in own.items() if not key.startswith("RAFTGRID_") and key not in hidden}


class Attempt(LeasedTask):
    """Runs one attempt of a task."""

    def __init__(self, agent: Any, task: Any) -> None:
        self.task = task
        self.id = (task.task_id, task.lease_epoch)
        self.renewed_at = agent.now()
        self._agent = agent
        self._client: Client = agent.client
        # The worker's token can't read or write artifacts. Without one, the task has none either.
        access: Access = agent.access
        self._token = access.token and access.token.for_task(*self.id)
        self._task_client = self._client.with_token(self._token) if self._token else self._client
        self._lock = threading.Lock()
        self._child: Optional["subprocess.Popen[bytes]"] = None
        self._stop_reason: Optional[str] = None
        self._kill_at: Optional[float] = None
        self._is_lease_lost = False
        self._tag = folder_tag(agent.dir) << 32 | random.SystemRandom().getrandbits(32)
        task_hash = hashlib.sha256(task.task_id.encode()).hexdigest()[:12]
        self._folder: Path = agent.dir / "tasks" / f"{task.lease_epoch}-{task_hash}"
        self._cwd = self._folder
        self._log_artifact = ""

    # Called by threads of the worker.

    def stop(self, reason: str, grace_s: float) -> None:
        with self._lock:
            if self._stop_reason == "cancelled" or (self._stop_reason is not None and reason != "cancelled"):
                return
            is_first = self._stop_reason is None
            self._stop_reason = reason
            if is_first:
                self._kill_at = self._agent.now() + grace_s
                self._signal(signal.SIGTERM)

    def kill(self, reason: str) -> None:
        with self._lock:
            if self._stop_reason != "revoked":
                self._stop_reason = reason
            self._is_lease_lost |= reason in ("fenced", "revoked")
            self._kill_at = None
            self._signal(signal.SIGKILL)

    def check(self, now: float, fence_after_s: float) -> None:
        is_fenced = self.task.spec.on_disconnect != "continue" and now >= self.renewed_at + fence_after_s
        if self._child is not None and is_fenced:
            if self._stop_reason != "fenced":
                _log.warning("task is fenced task_id=%s epoch=%d", *self.id)
            self.kill("fenced")
        elif self._kill_at is not None and now >= self._kill_at:
            self.kill(self._stop_reason or "stopped")

    def _signal(self, number: int) -> None:
        """Sends a signal to the process group. `_child` is None once the group's number may belong
        to another one."""
        if self._child is not None:
            try:
                os.killpg(self._child.pid, number)
            except ProcessLookupError:
                pass  # the group has just ended

    # Runs on the thread of this attempt.

    def run(self) -> None:
        """Starts the task, waits for its end, and reports it."""
        try:
            request = task_pb2.StartTaskRequest(task_id=self.task.task_id, lease_epoch=self.task.lease_epoch)
            if not self._call("StartTask", request):
                return
            try:
                code, reason, result, node_failed = self._run_process()
            except CannotStart as error:
                code, reason, result, node_failed = error.code, str(error), "", error.node_failed
            except (OSError, ValueError) as error:
                code, reason, result, node_failed = _exit_code.OS, f"failed on this worker: {error}", "", True
            _log.info("task ended task_id=%s epoch=%d exit_code=%d reason=%s", *self.id, code, reason)
            self._report(code, reason, result, node_failed)
        finally:
            self._agent.remove(self)
            self._agent.retire_folder(self._folder)

    def _call(self, method: str, request: Any) -> bool:
        """Calls until the control plane answers. Returns False if it refuses the call, or if the
        lease is lost."""
        while not self._is_lease_lost:
            try:
                self._client.call(NODES, method, request)
                return True
            except Unavailable:
                continue
            except RaftgridError as error:
                _log.warning("call refused call=%s task_id=%s reason=%s", method, self.task.task_id, error)
                return False
            except grpc.RpcError as error:
                if error.code() in (grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN):
                    time.sleep(0.2)
                    continue
                _log.warning("call refused call=%s task_id=%s reason=%s", method, self.task.task_id, error.details())
                return False
        return False

    def _run_process(self) -> Tuple[int, str, str, bool]:
        """Returns exit code, reason and result of the task, and whether this worker is the cause of
        a failure."""
        arguments, stdin, variables = self._prepare()
        child = self._start_process(arguments, variables)
        threading.Thread(target=write_stdin, args=(child.stdin, stdin), daemon=True).start()
        log = AttemptLog(self._client, self._task_client, self.task)
        out, err = OutputReader(child.stdout, log), OutputReader(child.stderr, log)
        timed_out = self._wait(child)
        with self._lock:
            # The process was not reaped yet, so the number of its group still belongs to it.
            self._signal(signal.SIGKILL)
            self._child = None
        code = child.wait()
        deadline = self._agent.now() + 1.0
        while kill_processes(self._tag.__eq__) and self._agent.now() < deadline:
            time.sleep(0.002)
        out.join()
        err.join()
        if self.task.spec.outputs:
            log.append(b"raftgrid: the outputs are not stored, because only workerd does that\n")
        self._log_artifact = "" if self._is_lease_lost else log.finish()
        code = 128 - code if code < 0 else code
        result = json.dumps({"exit_code": code, "stdout_tail": out.tail()})
        if timed_out and self._stop_reason is None:
            reason = f"ran longer than run_timeout_ms = {self.task.spec.run_timeout_ms}"
            return _exit_code.TIMED_OUT, reason, result, False
        last_line = one_line((err.tail().strip().splitlines() or [""])[-1])
        if code > 128 and last_line:
            last_line = f"killed by signal {code - 128}; it said last: {last_line}"
        node_failed = code in (_exit_code.TRY_AGAIN, 126, 127)
        return code, last_line or f"exit code {code} with no output on stderr", result, node_failed

    def _start_process(self, arguments: List[str], variables: Dict[str, str]) -> "subprocess.Popen[bytes]":
        limits = self.task.spec.limits
        # Name, soft limit, and how much higher the hard limit is.
        rlimits = [
            ("RLIMIT_DATA", limits.memory_bytes, 0),
            ("RLIMIT_CPU", limits.cpu_seconds, 2),
            ("RLIMIT_NOFILE", limits.open_files, 0),
            ("RLIMIT_FSIZE", limits.file_bytes, 0),
        ]
        shim = [sys.executable, "-I", "-S", "-c", _SHIM, str(os.getpid()), str(self._tag)]
        shim.append(json.dumps([limit for limit in rlimits if limit[1]]))
        with self._lock:
            if self._stop_reason is not None:
                raise CannotStart(_exit_code.CANCELLED, "stopped before the start")
            child = self._agent.spawner.start(
                args=shim + arguments,
                cwd=self._cwd,
                env=variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )
            self._child = child
        return child

    def _wait(self, child: "subprocess.Popen[bytes]") -> bool:
        """Waits for the end of the process without reaping it. Returns whether it has exceeded its
        time."""
        timeout_ms = self.task.spec.run_timeout_ms
        deadline = self._agent.now() + timeout_ms / 1000 if timeout_ms else None
        timed_out = False
        while os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG) is None:
            if deadline is not None and self._agent.now() >= deadline:
                deadline, timed_out = None, True
                with self._lock:
                    self._kill_at = self._agent.now() + self._agent.stop_grace_s
                    self._signal(signal.SIGTERM)
            time.sleep(0.01)
        return timed_out

    def _report(self, code: int, reason: str, result: str, node_failed: bool) -> None:
        if self._is_lease_lost:
            return
        if self._stop_reason in ("drained", "fenced"):
            # Without `node_failed`, it is retried without a limit.
            code, reason, result, node_failed = _exit_code.TRY_AGAIN, self._stop_reason, "", False
        elif self._stop_reason == "cancelled":
            code, reason = _exit_code.CANCELLED, self._stop_reason
        request = task_pb2.ReportTaskResultRequest(
            task_id=self.task.task_id,
            lease_epoch=self.task.lease_epoch,
            final_status=types_pb2.COMPLETED if code == 0 else types_pb2.FAILED,
            result_data=result,
            exit_code=code,
            reason="" if code == 0 else one_line(reason),
            infrastructure=node_failed,
            log_artifact=self._log_artifact,
        )
        self._call("ReportTaskResult", request)

    # Prepares what the task needs.

    def _prepare(self) -> Tuple[List[str], str, Dict[str, str]]:
        """Creates the folder of the attempt. Returns the command line, the standard input and the
        environment."""
        spec = self.task.spec
        if spec.requirements or spec.requirements_file:
            raise CannotStart(
                _exit_code.OS, "this worker can't create virtual environments, only workerd can", node_failed=True
            )
        try:
            data = json.loads(self.task.task_data or b"{}")
            env = {str(key): str(value) for key, value in dict(data.get("env") or {}).items()}
            arguments = [str(word) for word in data.get("argv" if self.task.task_type == "command" else "args") or []]
        except (ValueError, TypeError, AttributeError) as error:
            raise CannotStart(_exit_code.DATA, f"task_data is invalid: {error}") from error
        _tree.remove(self._folder)
        self._folder.mkdir(parents=True)
        code = self._unpack_bundle()
        self._cwd = code or self._folder
        variables = inherited_variables(os.environ, self._agent.pass_env)
        own = [(label.key, label.value) for label in spec.env] + list(env.items())
        variables.update((key, value) for key, value in own if _can_set(key, value))
        if self.task.task_type == "python":
            arguments = [self._agent.python, str(self._script(data, code))] + arguments
            variables["PYTHONUNBUFFERED"] = "1"
            paths = [str(code) if code else "", variables.get("PYTHONPATH", "")]
            variables["PYTHONPATH"] = ":".join(path for path in paths if path)
        if not arguments:
            raise CannotStart(_exit_code.DATA, "task_data: argv: the program is missing")
        if any("\0" in word for word in arguments):
            raise CannotStart(_exit_code.DATA, "task_data: an argument has a zero byte")
        variables.update(
            {
                "RAFTGRID_TASK": self.task.task_id,
                "RAFTGRID_JOB": self.task.job_id,
                "RAFTGRID_ATTEMPT": str(self.task.attempt),
                "RAFTGRID_LEASE_EPOCH": str(self.task.lease_epoch),
                "RAFTGRID_NODE": self._agent.node_id,
                "RAFTGRID_DIR": str(self._folder),
                "RAFTGRID_ENDPOINTS": ",".join(self._agent.access.endpoints),
                "RAFTGRID_CONFIG": json.dumps(data.get("config") or {}),
            }
        )
        if self._token is not None:
            # It stays with the folder, because its token ends with the lease.
            access_file = self._folder / ".raftgrid-access.json"
            self._agent.access.with_token(self._token).write(access_file)
            variables.update(RAFTGRID_ACCESS=str(access_file), RAFTGRID_KEY_PREFIX=key_prefix(self.task.principal))
        return arguments, str(data.get("stdin") or ""), variables

    def _script(self, data: Dict[str, Any], code: Optional[Path]) -> Path:
        """Returns the path of the script. `code` is the folder of the bundle."""
        if bool(data.get("script")) == bool(data.get("code")):
            raise CannotStart(_exit_code.DATA, "task_data: either script or code must be given")
        if data.get("code"):
            path = self._folder / "code.py"
            path.write_text(str(data["code"]))
            return path
        name = Path(str(data["script"]))
        if code is None and not name.is_absolute():
            raise CannotStart(
                _exit_code.DATA, f"task_data: script `{name}` must be an absolute path, because the task has no bundle"
            )
        if code is not None and (name.is_absolute() or ".." in name.parts):
            raise CannotStart(_exit_code.DATA, f"task_data: script `{name}` is outside of the bundle")
        path = (code or Path("/")) / name
        if not path.is_file():
            raise CannotStart(_exit_code.NO_INPUT, f"script `{name}` does not exist")
        return path

    def _unpack_bundle(self) -> Optional[Path]:
        """Returns the folder of the unpacked bundle, or None if the task has none."""
        artifact = self.task.spec.bundle_artifact
        if not artifact:
            return None
        target = self._folder / "code"
        target.mkdir()
        with tempfile.TemporaryFile(dir=self._folder) as bundle:
            self._fetch(artifact, bundle)
            try:
                unpack(bundle, target)
            except BundleError as error:
                raise CannotStart(_exit_code.DATA, f"failed to unpack the bundle: {error}") from error
        return target

    def _fetch(self, artifact: str, file: BinaryIO) -> None:
        """Downloads an artifact into `file`, and checks its digest."""
        for _ in range(5):
            endpoint = self._task_client.preferred
            file.seek(0)
            file.truncate()
            expected, received = b"", hashlib.sha256()
            try:
                stream = self._task_client.stub(ARTIFACTS, endpoint).Get(
                    artifact_pb2.GetArtifactRequest(artifact=artifact), timeout=60
                )
                for chunk in stream:
                    expected = expected or chunk.digest
                    received.update(chunk.data)
                    file.write(chunk.data)
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.NOT_FOUND:
                    raise CannotStart(_exit_code.NO_INPUT, f"bundle {artifact} does not exist") from error
                if error.code() in _status.DENIED:
                    why = f"access to bundle {artifact} is denied: {error.details()}"
                    raise CannotStart(_exit_code.NO_INPUT, why) from error
                self._task_client.note_failure(endpoint, error)
                time.sleep(0.2 + _status.retry_after_s(error))
                continue
            if received.digest() == expected:
                file.seek(0)
                return
        raise CannotStart(_exit_code.TRY_AGAIN, f"failed to fetch bundle {artifact}")
