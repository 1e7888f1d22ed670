"""Seeds of steps: public ones that make a job reproducible, and secret ones that keep it
private."""

from __future__ import annotations

import hashlib
import os
import random
import struct
import sys
from typing import Any

import numpy as np

Seed = int | bytes
"""A number from 0 to 2**63 - 1, or a secret of `new_secret`."""

# The layout of `torch.get_rng_state()`, which holds the words of a Mersenne Twister.
_TORCH_STATE_BYTES = 5056
_TORCH_WORDS_AT = 24
_TWISTER_WORDS = 624


def shard_seed(job_seed: int, round: int, shard: int) -> int:
    """Returns the seed of a step, from 0 to 2**63 - 1.

    It depends on these three numbers only, not on the attempt, the worker or the time. It is the
    first eight bytes (little-endian, without the highest bit) of the SHA-256 of "raftgrid/seed/v1",
    `job_seed` and `round` as u64, and `shard` as u32. The crate `aggregation` computes the same.

    Raises:
        struct.error: a number doesn't fit its type.
    """
    packed = b"raftgrid/seed/v1" + struct.pack("<QQI", job_seed, round, shard)
    return int.from_bytes(hashlib.sha256(packed).digest()[:8], "little") & ((1 << 63) - 1)


def new_secret() -> bytes:
    """Returns 32 bytes from the operating system, which no other process can compute."""
    return os.urandom(32)


def seed_generators(seed: Seed) -> None:
    """Seeds the global generators of `random`, NumPy and PyTorch. Doesn't import PyTorch, and
    doesn't change generators that a script has made.

    With a secret, the numbers of one generator say nothing about those of another.
    """
    if isinstance(seed, bytes):
        random.seed(_derive(seed, "random", 8).tobytes())
        np.random.seed(_derive(seed, "numpy", 8))
    else:
        random.seed(seed)
        np.random.seed([seed & 0xFFFFFFFF, seed >> 32])
    torch = sys.modules.get("torch")
    if torch is not None and hasattr(torch, "manual_seed"):
        seed_torch(torch, seed)


def seed_torch(torch: Any, seed: Seed) -> None:
    """Seeds the generators of all devices of the module `torch`."""
    if not isinstance(seed, bytes):
        torch.manual_seed(seed)
        return
    torch.manual_seed(int.from_bytes(_derive(seed, "torch", 2).tobytes(), "little"))
    # The CPU's generator uses only 32 bits of a seed, and an attacker can try all of them.
    state = torch.get_rng_state()
    if len(state) == _TORCH_STATE_BYTES:
        words = state.numpy()[_TORCH_WORDS_AT:][: 8 * _TWISTER_WORDS].view(np.uint64)
        words[:] = _derive(seed, "torch cpu", _TWISTER_WORDS)
        torch.set_rng_state(state)


def _derive(secret: bytes, purpose: str, count: int) -> np.ndarray:
    """Returns `count` numbers of 32 bits."""
    return np.frombuffer(hashlib.shake_256(secret + purpose.encode()).digest(4 * count), "<u4")
