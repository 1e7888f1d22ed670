"""Unpacks code bundles, which are tar files."""

from __future__ import annotations

import shutil
import tarfile
from pathlib import Path, PurePosixPath
from typing import BinaryIO

from ._wire_limits import BUNDLE_DEPTH_MAX, BUNDLE_ENTRIES_MAX, BUNDLE_UNPACKED_BYTES_MAX


class BundleError(Exception):
    """The bundle is invalid or too large."""


def unpack(bundle: BinaryIO, folder: Path) -> None:
    """Unpacks an uncompressed tar file into `folder`, which must exist and be empty."""
    bytes_left = BUNDLE_UNPACKED_BYTES_MAX
    try:
        with tarfile.open(fileobj=bundle, mode="r:") as archive:
            for number, member in enumerate(archive):
                if number >= BUNDLE_ENTRIES_MAX:
                    raise BundleError(f"more than {BUNDLE_ENTRIES_MAX} entries")
                path = _checked_path(member)
                if member.isdir():
                    (folder / path).mkdir(parents=True, exist_ok=True)
                    continue
                bytes_left -= member.size
                if bytes_left < 0:
                    raise BundleError(f"more than {BUNDLE_UNPACKED_BYTES_MAX} bytes")
                _write(archive, member, folder / path)
    except tarfile.TarError as error:
        raise BundleError(str(error)) from error


def _checked_path(member: tarfile.TarInfo) -> PurePosixPath:
    path = PurePosixPath(member.name)
    if path.is_absolute() or ".." in path.parts:
        raise BundleError(f"`{member.name}` leaves the bundle's folder")
    if len(path.parts) > BUNDLE_DEPTH_MAX:
        raise BundleError(f"more than {BUNDLE_DEPTH_MAX} levels of folders")
    # A sparse file can be far larger than the bundle.
    if not (member.isfile() or member.isdir()) or member.issparse():
        raise BundleError(f"`{member.name}` is neither a plain file nor a folder")
    return path


def _write(archive: tarfile.TarFile, member: tarfile.TarInfo, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    source = archive.extractfile(member)
    assert source is not None, "a file has content"
    try:
        with target.open("xb") as file:
            shutil.copyfileobj(source, file)
    except FileExistsError as error:
        raise BundleError(f"`{member.name}` occurs twice") from error
    target.chmod(0o755 if member.mode & 0o111 else 0o644)
