"""The platform fingerprint: what else than script and input can change the bits of a gradient."""

from __future__ import annotations

import json
import os
import platform
import re
import sys
from functools import cache
from typing import Any

import numpy as np

THREAD_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
)
_OF_PROCESSOR = ("blas", "simd", "threads", "vendor")
"""Keys that don't count if a GPU computes the gradients."""
SWITCHES = (
    "OPENBLAS_CORETYPE",
    "MKL_CBWR",
    "PYTHONHASHSEED",
    "CUBLAS_WORKSPACE_CONFIG",
    "NPY_DISABLE_CPU_FEATURES",
)


@cache
def platform_fingerprint() -> bytes:
    """Returns a JSON object with sorted keys: architecture, BLAS, threads, variables, versions, the
    processor features that NumPy uses. If PyTorch uses a GPU, that replaces the processor.

    Call it only with a gradient: Lightning moves the model to its GPU after the job has got it.
    """
    config = _config()
    found: dict[str, Any] = {
        "arch": platform.machine(),
        "blas": _blas(config),
        "bundle": os.environ.get("RAFTGRID_BUNDLE", ""),
        "numpy": np.__version__,
        "python": ".".join(platform.python_version_tuple()[:2]),
        "simd": sorted(config.get("SIMD Extensions", {}).get("found", [])),
        "switches": {name: os.environ[name] for name in SWITCHES if name in os.environ},
        "threads": {name: os.environ[name] for name in THREAD_VARIABLES if name in os.environ}
        or {"cores": usable_cores()},
        # MKL chooses other kernels for processors of other makers.
        "vendor": _first_match("/proc/cpuinfo", r"vendor_id\s*: (\S+)"),
    }
    if gpu := _gpu(sys.modules.get("torch")):
        found = {key: found[key] for key in found if key not in _OF_PROCESSOR} | gpu
    # The version of a package matters only if the script uses it.
    for name in ("torch", "jax", "jaxlib"):
        if name in sys.modules:
            found[name] = str(getattr(sys.modules[name], "__version__", ""))
    return json.dumps(found, sort_keys=True, separators=(",", ":")).encode()


def _gpu(torch: Any) -> dict[str, str]:
    if not hasattr(torch, "cuda") or not torch.cuda.is_initialized():
        return {}
    return {
        "gpu": torch.cuda.get_device_name(),
        "driver": _first_match("/proc/driver/nvidia/version", r"\s(\d+\.[\d.]+)\s"),
        "cuda": str(torch.version.cuda or torch.version.hip),
        "cudnn": str(torch.backends.cudnn.version()),
    }


def usable_cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _first_match(path: str, pattern: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            found = re.search(pattern, file.read(4096))
    except OSError:
        return ""
    return found[1] if found else ""


def _config() -> dict[str, Any]:
    """Returns how NumPy was built, in the format of version 1.25."""
    try:
        return dict(np.__config__.show(mode="dicts"))
    except TypeError:  # older versions only print it
        kept = vars(np.__config__)
        libraries = [
            name
            for key in ("blas_ilp64_opt_info", "blas_opt_info")
            for name in kept.get(key, {}).get("libraries", ())
        ]
        return {"Build Dependencies": {"blas": {"name": libraries[0] if libraries else ""}}}


def _blas(config: dict[str, Any]) -> dict[str, str]:
    """Returns the loaded BLAS, or without threadpoolctl the one that NumPy was built with."""
    built = config.get("Build Dependencies", {}).get("blas", {})
    blas = {
        "name": str(built.get("name", "")),
        "version": str(built.get("version", "")),
        "core": str(built.get("openblas configuration", "")),
    }
    try:
        import threadpoolctl
    except ImportError:
        return blas
    for library in threadpoolctl.threadpool_info():
        if library.get("user_api") == "blas" and "numpy" in library.get("filepath", ""):
            return {
                "name": str(library.get("internal_api", "")),
                "version": str(library.get("version", "")),
                "core": str(library.get("architecture", "")),
            }
    return blas
