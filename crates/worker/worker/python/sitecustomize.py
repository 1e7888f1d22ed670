"""Lets the worker see whether a rank makes steps and where it hangs, and adapts frameworks.

The worker puts this folder first in PYTHONPATH, so Python imports this file before the script. The
file then takes the folder out again, and imports any other `sitecustomize`.

Each rank has a file beside this one. It begins with four numbers of 64 bits: the id of the
process, its rank, its steps, and the time of the last one. SIGURG appends the main thread's stack.
"""

from __future__ import annotations

import contextlib
import faulthandler
import importlib.machinery
import mmap
import os
import signal
import struct
import sys
import time
from collections.abc import Callable
from types import ModuleType
from typing import Any

FOLDER = os.path.dirname(os.path.abspath(__file__))
HEAD = struct.Struct("<QQQQ")


class StepCounter:
    """Counts the steps of all optimizers, once the script has imported torch.

    It is a finder of modules that finds none. So it runs at each import, and never causes one.
    """

    def __init__(self, head: mmap.mmap, rank: int) -> None:
        self._head = head
        self._process = os.getpid(), rank
        self._steps = 0
        self._is_hooked = False
        HEAD.pack_into(head, 0, *self._process, 0, 0)

    def find_spec(self, *_: object) -> None:
        if self._is_hooked:
            return
        optimizers = sys.modules.get("torch.optim.optimizer")
        register = getattr(optimizers, "register_optimizer_step_post_hook", None)
        is_compiling = getattr(sys.modules.get("torch.compiler"), "is_compiling", None)
        if register and is_compiling:
            self._is_hooked = True
            # A write to the file would break the graph of a compiled step.
            register(lambda *_: None if is_compiling() else self._count())

    def _count(self) -> None:
        self._steps += 1
        now_ms = time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000
        HEAD.pack_into(self._head, 0, *self._process, self._steps, now_ms)


class AfterImport:
    """Calls a function with a module, once the script has imported that."""

    def __init__(self, functions: dict[str, Callable[[ModuleType], None]]) -> None:
        self._functions = functions

    def find_spec(self, name: str, path: Any, *_: object) -> Any:
        if name not in self._functions:
            return None
        spec: Any = importlib.machinery.PathFinder.find_spec(name, path)
        if not spec or not isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            return None
        execute = spec.loader.exec_module

        def execute_and_call(module: ModuleType) -> None:
            execute(module)
            # Another version of the framework runs as it is.
            with contextlib.suppress(AttributeError, ImportError):
                self._functions[name](module)

        spec.loader.exec_module = execute_and_call
        return spec


def offer_plugins(_: ModuleType) -> None:
    """Lightning finds its callback there, through an entry point."""
    if (folder := os.path.join(FOLDER, "plugins")) not in sys.path:
        sys.path.append(folder)


def add_callback(trainer: ModuleType) -> None:
    offer_plugins(trainer)
    trainer.DEFAULT_CALLBACKS.append(importlib.import_module("raftgrid_notices").for_transformers())


def let_lightning_launch(environments: ModuleType) -> None:
    """Lightning takes LOCAL_RANK for the sign of a launcher, but other frameworks need it."""
    environments.LightningEnvironment.creates_processes_externally = False


def adapt_frameworks() -> None:
    functions: dict[str, Callable[[ModuleType], None]] = {}
    if "TORCHELASTIC_RUN_ID" not in os.environ:
        for package in ("lightning.fabric", "lightning_fabric"):
            functions[f"{package}.plugins.environments.lightning"] = let_lightning_launch
    elif "RAFTGRID_CHECKPOINT" in os.environ:
        functions["transformers.trainer"] = add_callback
        functions["lightning.pytorch"] = offer_plugins
        functions["pytorch_lightning"] = offer_plugins
    sys.meta_path.insert(0, AfterImport(functions))


def watch(local_rank: str) -> None:
    file = os.open(os.path.join(FOLDER, f"rank-{local_rank}"), os.O_RDWR | os.O_APPEND)
    # Lightning replaces all handlers by those that Python knows. This one then remains.
    signal.signal(signal.SIGURG, lambda *_: faulthandler.dump_traceback(file, all_threads=False))
    # Other threads may run during the dump, and to read their frames could crash the process.
    faulthandler.register(signal.SIGURG, file, all_threads=False)
    sys.meta_path.insert(0, StepCounter(mmap.mmap(file, HEAD.size), int(os.environ["RANK"])))


def hide_from_children() -> None:
    others = [it for it in os.environ.pop("PYTHONPATH", "").split(os.pathsep) if it != FOLDER]
    if others:
        os.environ["PYTHONPATH"] = os.pathsep.join(others)


def import_the_other_one() -> None:
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ModuleNotFoundError as error:
        if error.name != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, own)


sys.path[:] = [it for it in sys.path if it != FOLDER]
# A launcher has no rank, and passes the folder on to its ranks.
if "LOCAL_RANK" in os.environ:
    hide_from_children()
    adapt_frameworks()
    # The script also runs if the worker can't watch it.
    with contextlib.suppress(OSError, KeyError, ValueError):
        watch(os.environ["LOCAL_RANK"])
import_the_other_one()
