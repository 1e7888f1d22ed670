"""Nested values as safetensors files, as the states of shards use them."""

import numpy as np
import pytest
import safetensors
import safetensors.numpy

import raftgrid
from raftgrid._tensors import nested_values


def equal(left, right):
    if isinstance(left, (np.ndarray, np.generic)):
        return (
            type(left) is type(right)
            and left.dtype == right.dtype
            and np.array_equal(left, right, equal_nan=left.dtype.kind in "fc")
        )
    if isinstance(left, dict):
        return list(left) == list(right) and all(equal(left[key], right[key]) for key in left)
    if isinstance(left, (list, tuple)):
        return (
            type(left) is type(right) and len(left) == len(right) and all(map(equal, left, right))
        )
    return type(left) is type(right) and left == right


def value():
    rng = np.random.default_rng(5)
    rng.standard_normal(3)
    return {
        "params": {
            "w": np.arange(6, dtype=np.float32).reshape(2, 3),
            "n": np.array(3),
            "none": np.zeros((0, 2), np.float16),
        },
        "state": {
            "rng": rng.bit_generator.state,  # whole numbers of 128 bits
            "optimizer": {
                "state": {0: {"step": np.float64(2.5)}, 1: {}},
                "groups": [{"lr": 0.1, "betas": (0.9, 0.999)}],
            },
            "text": "ä\n",
            "nothing": None,
            "yes": True,
            "raw": b"\x00\xff",
            "$": {"tensor": 0},
            "nan": np.array([np.nan, np.inf, -0.0]),
            "strided": np.arange(12, dtype=">i4").reshape(3, 4)[:, ::2],
        },
    }


def test_a_value_survives_and_always_gives_the_same_bytes():
    data = nested_values.pack(value(), {"version": "7"})
    found, metadata = nested_values.unpack(data)
    expected = value()
    expected["state"]["strided"] = expected["state"]["strided"].astype("<i4")
    assert equal(found, expected) and metadata == {"version": "7"}
    assert (
        nested_values.pack(found, metadata) == data == nested_values.pack(value(), {"version": "7"})
    )
    rng = np.random.default_rng()
    rng.bit_generator.state = found["state"]["rng"]
    again = np.random.default_rng(5)
    again.standard_normal(3)
    assert rng.random() == again.random()


def test_the_safetensors_library_can_read_the_file(tmp_path):
    path = tmp_path / "x.safetensors"
    path.write_bytes(nested_values.pack(value(), {"version": "7"}))
    loaded = safetensors.numpy.load_file(path)
    assert (
        loaded["params.w"].tolist() == [[0, 1, 2], [3, 4, 5]]
        and loaded["state.optimizer.state.0.step"] == 2.5
    )
    with safetensors.safe_open(path, "numpy") as opened:
        assert opened.metadata()["version"] == "7"


def test_unsupported_values_and_corrupt_files_are_refused(tmp_path):
    for wrong, match in [
        ({"state": {"f": print}}, "`state.f` is a builtin_function"),
        ({"state": [1, {2}]}, "`state.1` is a set"),
        ({"x": np.array(["a"])}, "`x` has dtype <U1"),
        ({"x" * 2000: np.zeros(1)}, "more than 1024 bytes"),
    ]:
        with pytest.raises(raftgrid.TensorFileError, match=match):
            nested_values.pack(wrong, {})
    with pytest.raises(raftgrid.TensorFileError, match="another format"):
        nested_values.unpack(safetensors.numpy.save({"a": np.zeros(3)}))
    data = nested_values.pack(value(), {})
    for length in (0, 7, 8, 100, len(data) - 1):
        with pytest.raises(raftgrid.TensorFileError):
            nested_values.unpack(data[:length])
    rng = np.random.default_rng(1)
    for _ in range(1000):
        torn = bytearray(data)
        for at in rng.integers(0, len(data), size=rng.integers(1, 4)):
            torn[at] ^= int(rng.integers(1, 256))
        try:
            nested_values.unpack(
                bytes(torn)
            )  # a changed element is a value as well; the SHA-256 of the artifact is against that
        except raftgrid.TensorFileError:
            pass


def test_arrays_with_the_same_name_are_kept_apart():
    tricky = {
        "a": {"b": np.ones(1)},
        "a.b": np.zeros(1),
        "": np.full(1, 2.0),
        "__metadata__": np.full(1, 3.0),
    }
    assert equal(nested_values.unpack(nested_values.pack(tricky, {}))[0], tricky)


def test_a_bfloat16_array_comes_back():
    ml_dtypes = pytest.importorskip("ml_dtypes")
    value = {"w": np.array([1.0, 0.5, -3.0], ml_dtypes.bfloat16), "step": np.arange(3)}
    found, _ = nested_values.unpack(nested_values.pack(value, {}))
    assert found["w"].dtype == ml_dtypes.bfloat16 and np.array_equal(found["w"], value["w"])
    assert np.array_equal(found["step"], value["step"])
