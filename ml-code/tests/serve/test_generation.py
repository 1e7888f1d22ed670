"""The generation of a worker."""

from pathlib import Path

import pytest

from raftgrid.serve._generation import next_generation


def test_it_rises_even_if_the_clock_was_set_back(tmp_path: Path) -> None:
    path = tmp_path / "generation"
    assert next_generation(path, 5_000) == 5_000
    assert next_generation(path, 5_000) == 5_001, "two starts in a millisecond"
    assert next_generation(path, 70) == 5_002, "a clock that was set back"
    assert next_generation(path, 9_000) == 9_000


@pytest.mark.parametrize("corrupt", [b"", b"many\n", b"\xff\xfe", b"-3", b"18446744073709551616"])
def test_a_corrupt_file_is_ignored(tmp_path: Path, corrupt: bytes) -> None:
    path = tmp_path / "generation"
    path.write_bytes(corrupt)
    assert next_generation(path, 10_000) == 10_000
