"""Bundles that a worker must not unpack."""

import io
import tarfile

import pytest

from raftgrid import _bundle
from raftgrid._bundle import BundleError, unpack


def tar(*entries):
    """Returns a tar file with (name, data) or prepared members."""
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for entry in entries:
            if isinstance(entry, tarfile.TarInfo):
                archive.addfile(entry)
                continue
            name, data = entry
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    file.seek(0)
    return file


def member(name, **fields):
    info = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(info, field, value)
    return info


def test_files_and_folders_are_unpacked(tmp_path):
    unpack(tar(member("empty", type=tarfile.DIRTYPE), ("a/b.py", b"x = 1")), tmp_path)
    assert (tmp_path / "a" / "b.py").read_bytes() == b"x = 1"
    assert (tmp_path / "empty").is_dir()


@pytest.mark.parametrize(
    "entry, why",
    [
        (("../out", b""), "leaves"),
        (("/etc/out", b""), "leaves"),
        (("a/" * 64 + "b", b""), "levels"),
        (member("link", type=tarfile.SYMTYPE, linkname="/etc"), "neither"),
        (member("huge", pax_headers={"GNU.sparse.map": "0,0", "GNU.sparse.size": str(1 << 40)}), "neither"),
    ],
)
def test_an_entry_that_could_do_harm_is_refused(tmp_path, entry, why):
    with pytest.raises(BundleError, match=why):
        unpack(tar(entry), tmp_path)
    assert not list(tmp_path.iterdir())


def test_the_size_of_a_bundle_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(_bundle, "BUNDLE_UNPACKED_BYTES_MAX", 10)
    monkeypatch.setattr(_bundle, "BUNDLE_ENTRIES_MAX", 3)
    with pytest.raises(BundleError, match="more than 10 bytes"):
        unpack(tar(("a", b"123456"), ("b", b"123456")), tmp_path)
    assert not (tmp_path / "b").exists()
    with pytest.raises(BundleError, match="more than 3 entries"):
        unpack(tar(*((name, b"") for name in "cdef")), tmp_path)


def test_a_second_file_with_the_same_name_is_refused(tmp_path):
    with pytest.raises(BundleError, match="occurs twice"):
        unpack(tar(("a", b"1"), ("a", b"2")), tmp_path)


def test_a_compressed_or_corrupt_bundle_is_refused(tmp_path):
    for corrupt in (b"\x1f\x8b no tar file", tar(("a", b"1" * 5_000)).getvalue()[:2_000]):
        with pytest.raises(BundleError):
            unpack(io.BytesIO(corrupt), tmp_path)
