"""Lets each card in CUDA_VISIBLE_DEVICES fill some memory. Prints a line for each that fails.

It calls the driver's library itself, so it needs no package, and about a second.
"""

from __future__ import annotations

import ctypes
import os
from concurrent.futures import ThreadPoolExecutor

WORDS = 1 << 20
PATTERN = 0x5A5AA5A5
OUT_OF_MEMORY = 2
DEVICE_UNAVAILABLE = 46
"""Another process has the card. Like a lack of memory, that is no fault."""


class CudaError(Exception):
    pass


def call(name: str, *arguments: object) -> None:
    if code := getattr(cuda, name)(*arguments):
        raise CudaError(name, code)


def fill(ordinal: int) -> bytes:
    device = ctypes.c_int()
    context = ctypes.c_void_p()
    address = ctypes.c_uint64()
    size = ctypes.c_size_t(4 * WORDS)
    copy = ctypes.create_string_buffer(size.value)
    call("cuInit", 0)
    call("cuDeviceGet", ctypes.byref(device), ordinal)
    call("cuDevicePrimaryCtxRetain", ctypes.byref(context), device)
    call("cuCtxSetCurrent", context)
    call("cuMemAlloc_v2", ctypes.byref(address), size)
    call("cuMemsetD32_v2", address, ctypes.c_uint(PATTERN), ctypes.c_size_t(WORDS))
    call("cuMemcpyDtoH_v2", copy, address, size)
    return copy.raw


def fault_of(ordinal: int) -> str:
    try:
        is_right = fill(ordinal) == bytes(ctypes.c_uint32(PATTERN)) * WORDS
    except CudaError as error:
        name, code = error.args
        return "" if code in (OUT_OF_MEMORY, DEVICE_UNAVAILABLE) else f"{name} has error {code}"
    return "" if is_right else "it returns wrong values"


cuda = ctypes.CDLL("libcuda.so.1")
cards = os.environ["CUDA_VISIBLE_DEVICES"].split(",")
with ThreadPoolExecutor(len(cards)) as pool:
    for card, fault in zip(cards, pool.map(fault_of, range(len(cards)))):
        if fault:
            print(f"GPU {card} fails a test: {fault}")
