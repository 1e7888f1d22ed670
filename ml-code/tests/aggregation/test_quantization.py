"""Quantized tensors follow docs/reference/wire-protocol.md."""

import tracemalloc

import numpy as np
import pytest

from raftgrid import TensorFileError
from raftgrid._tensors import gradient_encoding, quantization

F32 = np.float32
ENCODINGS = {"I4": 7, "I8": 127}


def reference(array, limit):
    """Returns the integers, scales and values, one element at a time."""
    integers = []
    scales = []
    values = []
    for start in range(0, array.size, 256):
        block = array.ravel()[start : start + 256]
        scales.append(max(map(abs, block)) / F32(limit))
        for value in block:
            integers.append(
                max(-limit, min(limit, round(float(value / scales[-1])))) if scales[-1] else 0
            )
            values.append(F32(integers[-1]) * scales[-1])
    return integers, np.array(scales, F32), np.array(values, F32).reshape(array.shape)


def file_of(tensors):
    raw = {
        name: (kind, np.array(values, gradient_encoding._RAW[kind]))
        for name, (kind, values) in tensors.items()
    }
    return bytes(gradient_encoding._to_file(raw))


@pytest.mark.parametrize("encoding, limit", ENCODINGS.items())
@pytest.mark.parametrize("shape", [(), (0, 2), (1,), (255,), (256,), (257,), (5, 205)])
@pytest.mark.parametrize("size", [1.0, 0.0, 1e-45, 4e-45, 1e-43, 1e-38, 1e36])
def test_a_file_equals_a_loop_over_elements(monkeypatch, encoding, limit, shape, size):
    monkeypatch.setattr(quantization, "_CHUNK_ELEMENTS", 512)
    array = np.asarray(np.random.default_rng(1).standard_normal(shape) * size, F32).T
    integers, scales, values = reference(array, limit)
    data = gradient_encoding.encode({"w": array}, encoding)
    raw = gradient_encoding._raw_tensors(data)
    if encoding == "I4":
        packed = [
            low & 15 | (high & 15) << 4 for low, high in zip(integers[::2], integers[1::2] + [0])
        ]
        assert (raw["w"][0], raw["w"][1].tolist()) == ("U8", packed)
    else:
        assert (raw["w"][0], raw["w"][1].shape, raw["w"][1].ravel().tolist()) == (
            "I8",
            array.shape,
            integers,
        )
    assert (raw["w/scale"][0], raw["w/scale"][1].tolist()) == ("F32", scales.tolist())
    assert gradient_encoding.decode({"w": array}, data)["w"].tobytes() == values.tobytes()


def test_ties_go_to_the_even_integer():
    params = {"w": np.array([7, 0.5, 1.5, 2.5, -0.5, -3.5], F32)}
    found = gradient_encoding.decode(params, gradient_encoding.encode(params, "I4"))["w"]
    assert found.tobytes() == np.array([7, 0, 2, 2, 0, -4], F32).tobytes()


@pytest.mark.parametrize("name", ["w", "w/change"])
def test_a_reader_accepts_minus_eight_and_ignores_the_unused_nibble(name):
    data = file_of({name: ("U8", [0x78, 0x5F]), f"{name}/scale": ("F32", [0.5])})
    assert gradient_encoding.decode({"w": np.zeros(3, F32)}, data)["w"].tolist() == [
        -4.0,
        3.5,
        -0.5,
    ]


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_changes_and_float64_keep_their_dtype(encoding):
    params = {"b/change": np.array([1.0, 1e-3], F32), "wide": np.array([1.0, 1e-3])}
    file = gradient_encoding.encode_to_file(params, encoding)
    assert bytes(file) == file_of({"wide": ("F64", [1.0, 1e-3]), "b/change": ("F32", [1.0, 1e-3])})


@pytest.mark.parametrize("codes", [("U8", [1, 2]), ("I8", [1, 2, 3])])
@pytest.mark.parametrize(
    "scale",
    [
        None,
        ("F16", [1]),
        *(("F32", each) for each in (1, [1, 1, 1], [[1]], [-1], [np.nan], [3e36])),
    ],
)
def test_invalid_scales_are_refused(codes, scale):
    with pytest.raises(TensorFileError, match="the scale of tensor `w`"):
        gradient_encoding.decode(
            {"w": np.zeros(3, F32)}, file_of({"w": codes, **({"w/scale": scale} if scale else {})})
        )


@pytest.mark.parametrize("codes", [[1], [1, 2, 3], [[1, 2]]])
def test_codes_of_another_shape_are_refused(codes):
    with pytest.raises(TensorFileError, match="has shape"):
        gradient_encoding.decode(
            {"w": np.zeros(3, F32)}, file_of({"w": ("U8", codes), "w/scale": ("F32", [1])})
        )


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize(
    "value, why", [(np.nan, "not finite"), (-np.inf, "not finite"), (3.4e38, "too large")]
)
def test_values_without_a_valid_scale_are_refused(encoding, value, why):
    with pytest.raises(TensorFileError, match=f"tensor `w` .*{why}"):
        gradient_encoding.encode({"w": np.array([1.0, value], F32)}, encoding)


def test_quantizing_needs_little_more_memory_than_its_results():
    params = {"w": np.ones(4_000_001, F32)}
    tracemalloc.start()
    try:
        gradient_encoding.with_bits(params, 4)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 0.3 * params["w"].nbytes
