"""Writes raw_gradients.json, which has the BLAKE3 of gradients that NumPy makes from raw values.

    python tests/golden/make_raw_gradients.py

tests/tensors/test_raw_gradient.py and crates/pure/aggregation/tests/aggregation/encoder.rs read the
file. The latter makes the same values.
"""

import json
from pathlib import Path

import numpy as np

from raftgrid._tensors import gradient_encoding, tensor_file
from raftgrid._tensors.raw_gradient import RawGradient

LARGE = (131_072 + 256 + 3,)
"""A worker encodes it in two parts, and its last block has an odd length."""


def values(dtype, shape, factor):
    """Multiples of 1/1024, so that some values lie halfway between two of bfloat16."""
    numbers = np.arange(np.prod(shape, dtype=int)) * factor % 2003 - 1001
    return np.asarray(numbers / 1024, dtype).reshape(shape)


def tensors(factor, suffix):
    return {
        "large": values("f4", LARGE, factor),
        'ä"\n': values("f4", (2, 3), factor),
        "scalar": values("f4", (), factor),
        "none": values("f4", (0, 2), factor),
        "wide": values("f8", (5,), factor),
        "buffer" + suffix: values("f4", (7,), factor),
    }


def digests():
    model = tensors(7, "")
    file = tensor_file.to_file(tensors(11, gradient_encoding.CHANGE_SUFFIX))
    return {
        f"{bits} {name}": RawGradient(file, bits, base).encode().blake3().hex()
        for bits in gradient_encoding.ENCODING_OF_BITS
        for name, base in (("plain", None), ("subtracted", model))
    }


if __name__ == "__main__":
    text = json.dumps(digests(), indent=1) + "\n"
    Path(__file__).with_name("raw_gradients.json").write_text(text, encoding="utf-8")
