"""The rows of a shard. Each epoch is a permutation of all rows, and each shard has one part of it.

The permutation is a Feistel network, so any piece of it can be computed without the rest. It uses
only SHAKE-256 and arithmetic on integers, which are the same in every version of NumPy.

Source of cycle walking, which fits it to any number of rows: Black and Rogaway, "Ciphers with
Arbitrary Finite Domains", CT-RSA 2002.
"""

from __future__ import annotations

import hashlib
import operator
import struct
from typing import NamedTuple

import numpy as np

from .._common.limits import ROWS_MAX

_FEISTEL_ROUNDS = 8
_HALF_BITS_MIN = 3
"""A network with narrower halves prefers some permutations."""


class RowSpan(NamedTuple):
    """Rows that a shard uses in one step."""

    total: int = 0
    """Rows of an epoch. 0 if the job doesn't know it yet."""
    first: int = 0
    """The cursor: how many rows the shard has used before, in all epochs."""
    length: int = 0


class RowReader:
    """Hands out the rows of one step. `span` is what it has handed out so far.

    Without a seed, it samples instead of shuffling. The trainers can't share a permutation that the
    cluster doesn't know. The `ranks` of an island share the rows of their shard.
    """

    def __init__(
        self,
        seed: int | None,
        shard: int,
        num_shards: int,
        start: RowSpan,
        rank: int = 0,
        ranks: int = 1,
    ) -> None:
        self._seed = seed
        self._shard = shard
        self._num_shards = num_shards
        self._rank = rank
        self._ranks = ranks
        self.span = start

    def epoch(self) -> int:
        """Returns the epoch of the step's first row."""
        return self.span.first // max(len(self._part(self.span.total)), 1)

    def take(self, total: int, count: int | None, shuffle: bool) -> np.ndarray:
        """See `Step.rows`."""
        if count is not None and operator.index(count) < 0:
            raise ValueError(f"count is {count}: it must be at least 0")
        rows = self._take_for_all(total, None if count is None else count * self._ranks, shuffle)
        return np.ascontiguousarray(rows[self._rank :: self._ranks])

    def _take_for_all(self, total: int, count: int | None, shuffle: bool) -> np.ndarray:
        total = operator.index(total)
        if not 0 < total <= ROWS_MAX:
            raise ValueError(f"total is {total}: it must be from 1 to {ROWS_MAX}")
        if self.span.total not in (0, total):
            raise ValueError(
                f"total is {total}, but an epoch of this job has {self.span.total} rows: "
                "start a new job"
            )
        part = self._part(total)
        if not part:
            self.span = self.span._replace(total=total)
            return np.empty(0, np.int64)
        cursor = self.span.first + self.span.length
        rows = np.empty(len(part) - cursor % len(part) if count is None else count, np.int64)
        self.span = RowSpan(total, self.span.first, self.span.length + len(rows))
        seed = self._seed if shuffle else None
        if shuffle and seed is None:
            return np.random.default_rng().choice(total, len(rows), replace=len(rows) > total)
        done = 0
        while done < len(rows):
            epoch, offset = divmod(cursor + done, len(part))
            piece = part[offset : offset + len(rows) - done]
            positions = np.arange(piece.start, piece.stop, dtype=np.uint64)
            rows[done : done + len(piece)] = (
                positions if seed is None else permute(positions, total, seed, epoch)
            )
            done += len(piece)
        return rows

    def _part(self, total: int) -> range:
        """Returns the shard's positions in an epoch. The crate `state-machine` computes the same
        length."""
        length, longer = divmod(total, self._num_shards)
        start = self._shard * length + min(self._shard, longer)
        return range(start, start + length + (self._shard < longer))


def permute(positions: np.ndarray, total: int, seed: int, epoch: int) -> np.ndarray:
    """Returns the rows at some positions (uint64) of an epoch."""
    name = b"raftgrid/rows/v1" + struct.pack("<QQ", seed, epoch)
    keys = np.frombuffer(hashlib.shake_256(name).digest(8 * _FEISTEL_ROUNDS), "<u8")
    half_bits = max(((total - 1).bit_length() + 1) // 2, _HALF_BITS_MIN)
    rows = _feistel(positions, keys, half_bits)
    # The network permutes a power of 4. A value that is no row goes through it until it is one.
    outside = np.flatnonzero(rows >= np.uint64(total))
    while outside.size:
        rows[outside] = _feistel(rows[outside], keys, half_bits)
        outside = outside[rows[outside] >= np.uint64(total)]
    return rows


def _feistel(values: np.ndarray, keys: np.ndarray, half_bits: int) -> np.ndarray:
    shift = np.uint64(half_bits)
    left = values >> shift
    right = values & np.uint64((1 << half_bits) - 1)
    for key in keys:
        mixed = (right + key) * np.uint64(0xBF58476D1CE4E5B9)
        mixed = (mixed ^ (mixed >> np.uint64(31))) * np.uint64(0x94D049BB133111EB)
        left = left ^ (mixed >> np.uint64(64 - half_bits))
        left, right = right, left
    return np.asarray((left << shift) | right)
