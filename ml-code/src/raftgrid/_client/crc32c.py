"""Computes the CRC-32C of a chunk (Castagnoli; RFC 3720, appendix B.4).

It uses `google_crc32c` if that is installed with its C part, and otherwise NumPy, with about 0.3
GB/s. With NumPy, the data are split into lanes of equal length, whose checksums are computed at the
same time with a table. Then neighboring checksums are combined, until one is left. For that, the
left one is advanced by as many zero bytes as the right lane has, and the two are added in GF(2).
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Callable, Union

import numpy as np

Buffer = Union[bytes, bytearray, memoryview]

_POLYNOMIAL = 0x82F63B78
_LOG2_LANE_BYTES = 8
_LANE_BYTES = 1 << _LOG2_LANE_BYTES
_SMALL_BYTES_MAX = 64 << 10
"""Up to this size, the number of NumPy calls matters more than the work in them."""


def _byte_table() -> np.ndarray:
    table = np.arange(256, dtype=np.uint32)
    for _ in range(8):
        table = (table >> np.uint32(1)) ^ np.where(
            table & np.uint32(1), np.uint32(_POLYNOMIAL), np.uint32(0)
        )
    return table


@lru_cache(maxsize=None)
def _byte_list() -> list[int]:
    return _byte_table().tolist()


@lru_cache(maxsize=None)
def _shift_tables(log2_bytes: int) -> np.ndarray:
    """Returns tables (uint32[4, 256]) that advance a checksum by 2**log2_bytes zero bytes. The
    result is the xor of one entry for each byte of the checksum."""
    if log2_bytes == 0:
        table = _byte_table()
        value = np.arange(256, dtype=np.uint32)
        # For one zero byte, the lowest byte is looked up, and the other bytes move down.
        return np.stack([table, value, value << np.uint32(8), value << np.uint32(16)])
    half = _shift_tables(log2_bytes - 1)
    return _advance(half.reshape(-1), half).reshape(4, 256)


def _advance(register: np.ndarray, tables: np.ndarray) -> np.ndarray:
    low = register & np.uint32(0xFFFF)
    high = register >> np.uint32(16)
    byte = np.uint32(0xFF)
    return (
        tables[0][low & byte]
        ^ tables[1][low >> np.uint32(8)]
        ^ tables[2][high & byte]
        ^ tables[3][high >> np.uint32(8)]
    )


@lru_cache(maxsize=None)
def _word_tables() -> tuple[Any, ...]:
    """Returns two tables (uint32[65536]) that advance a checksum by four zero bytes: one for its
    low half, and one for its high half."""
    four = _shift_tables(2)
    half = np.arange(65536, dtype=np.uint32)
    low = four[0][half & np.uint32(0xFF)] ^ four[1][half >> np.uint32(8)]
    high = four[2][half & np.uint32(0xFF)] ^ four[3][half >> np.uint32(8)]
    return low, high


def crc32c_numpy(data: Buffer) -> int:
    """Computes the checksum with NumPy."""
    raw = np.frombuffer(data, dtype=np.uint8)
    if raw.size < 64:
        return _scalar(raw.tobytes())
    if raw.size <= _SMALL_BYTES_MAX:
        return _small(raw)
    lanes = 1 << (-(-raw.size // _LANE_BYTES) - 1).bit_length()
    words = np.ascontiguousarray(_padded(raw, lanes).view("<u4").T)
    low, high = _word_tables()
    register = np.zeros(lanes, dtype=np.uint32)
    for column in words:
        register ^= column
        register = low[register & np.uint32(0xFFFF)] ^ high[register >> np.uint32(16)]
    log2_bytes = _LOG2_LANE_BYTES
    while register.size > 1:
        register = _advance(register[0::2], _shift_tables(log2_bytes)) ^ register[1::2]
        log2_bytes += 1
    return int(register[0]) ^ 0xFFFFFFFF


def _padded(raw: np.ndarray, lanes: int) -> np.ndarray:
    """Returns the bytes as `lanes` rows. Zeros at the start change no checksum that starts at 0."""
    padded = np.zeros(lanes * _LANE_BYTES, dtype=np.uint8)
    start = padded.size - raw.size
    padded[start:] = raw
    # A checksum starts with all bits set. Inverting the first four bytes has the same effect.
    padded[start : start + 4] ^= np.uint8(0xFF)
    return padded.reshape(lanes, _LANE_BYTES)


def _small(raw: np.ndarray) -> int:
    """Looks up all bytes at once, and combines the lanes one after the other."""
    table, rows, (first, second, third, fourth) = _lane_tables()
    lanes = np.bitwise_xor.reduce(
        table.take(_padded(raw, -(-raw.size // _LANE_BYTES)) + rows), axis=1
    )
    crc = 0
    for lane in lanes.tolist():
        crc = (
            first[crc & 0xFF]
            ^ second[crc >> 8 & 0xFF]
            ^ third[crc >> 16 & 0xFF]
            ^ fourth[crc >> 24]
            ^ lane
        )
    return crc ^ 0xFFFFFFFF


@lru_cache(maxsize=None)
def _lane_tables() -> tuple[Any, ...]:
    """Returns what each byte at each position adds to the checksum of a lane (uint32[positions *
    256]), where the entries of each position start, and the tables that advance a checksum by one
    lane."""
    rows = [_byte_table()]
    while len(rows) < _LANE_BYTES:
        rows.append(_advance(rows[-1], _shift_tables(0)))
    return (
        np.concatenate(rows[::-1]),
        np.arange(_LANE_BYTES) * 256,
        _shift_tables(_LOG2_LANE_BYTES).tolist(),
    )


def _scalar(data: bytes) -> int:
    table = _byte_list()
    register = 0xFFFFFFFF
    for byte in data:
        register = table[(register ^ byte) & 0xFF] ^ (register >> 8)
    return register ^ 0xFFFFFFFF


def _choose() -> Callable[[Buffer], int]:
    try:
        import google_crc32c
    except ImportError:
        return crc32c_numpy
    if google_crc32c.implementation != "c":
        return crc32c_numpy
    return lambda data: int(google_crc32c.value(bytes(data)))


crc32c: Callable[[Buffer], int] = _choose()
