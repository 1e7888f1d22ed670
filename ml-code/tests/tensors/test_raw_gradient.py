"""A trainer leaves the subtraction to its worker only if that gives the same gradient."""

import json
import runpy
from pathlib import Path

import numpy as np
import pytest

from raftgrid._tensors import gradient_encoding
from raftgrid._tensors.raw_gradient import RawGradient
from raftgrid._tensors.tensor_file import Delta

GOLDEN = Path(__file__).parents[1] / "golden"
MODEL = {"a": np.float32([1, 2]), "b": np.float32([3])}
NEW = {"a": np.float32([0.5, 7]), "b": np.float32([-1])}
FROM_MODEL = {name: Delta(MODEL[name], NEW[name]) for name in MODEL}


def test_the_gradients_are_those_that_rust_is_compared_with():
    digests = runpy.run_path(str(GOLDEN / "make_raw_gradients.py"))["digests"]()
    assert digests == json.loads((GOLDEN / "raw_gradients.json").read_bytes())


@pytest.mark.parametrize("bits", gradient_encoding.ENCODING_OF_BITS)
@pytest.mark.parametrize(
    "values, model, is_subtracted",
    [
        (FROM_MODEL, MODEL, True),
        ({"a": FROM_MODEL["a"], "b/change": NEW["b"]}, MODEL, True),
        (FROM_MODEL, {}, False),
        (NEW, MODEL, False),
        ({**FROM_MODEL, "b": NEW["b"]}, MODEL, False),
        ({**FROM_MODEL, "b": Delta(np.float32([9]), NEW["b"])}, MODEL, False),
        (gradient_encoding.unchanged(MODEL), MODEL, False),
    ],
)
def test_a_raw_gradient_encodes_to_the_file_of_its_values(values, model, is_subtracted, bits):
    raw = RawGradient.of(values, bits, model)
    assert (raw.model is not None) == is_subtracted
    assert bytes(raw.encode()) == bytes(gradient_encoding.with_bits(values, bits))
