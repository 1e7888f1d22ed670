"""Seeds of steps."""

from __future__ import annotations

import hashlib
import random
import struct
import sys

import numpy as np


def shard_seed(job_seed: int, round: int, shard: int) -> int:
    """Returns the seed of a step, from 0 to 2**63 - 1.

    It depends on these three numbers only, not on the attempt, the worker or the time. It is the
    first eight bytes (little-endian, without the highest bit) of the SHA-256 of "raftgrid/seed/v1",
    `job_seed` and `round` as u64, and `shard` as u32. The crate `aggregation` computes the same.
    """
    packed = b"raftgrid/seed/v1" + struct.pack("<QQI", job_seed, round, shard)
    return int.from_bytes(hashlib.sha256(packed).digest()[:8], "little") & ((1 << 63) - 1)


def seed_generators(seed: int) -> None:
    """Seeds the global generators of `random`, NumPy and PyTorch. Doesn't import PyTorch, and doesn't
    change generators that a script has made.

    seed: from 0 to 2**63 - 1.
    """
    random.seed(seed)
    np.random.seed([seed & 0xFFFFFFFF, seed >> 32])
    torch = sys.modules.get("torch")
    if torch is not None and hasattr(torch, "manual_seed"):
        torch.manual_seed(seed)
