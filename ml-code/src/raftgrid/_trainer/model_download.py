"""Receives a model from workerd, in chunks or as a sealed file."""

from __future__ import annotations

import google_crc32c

from .._common.digests import Digests, Verifier
from .._generated import ml_pb2
from .._tensors.tensor_file import Buffer
from ..errors import RaftgridError
from . import sealed_files


class Corrupt(Exception):
    """A chunk or a whole file isn't what was announced."""


class ModelDownload:
    """The received part of a model. Several attempts continue it.

    The arguments are those of `Backend.get_model`.
    """

    def __init__(self, version: int | None, model_id: bytes) -> None:
        self.version = version
        self.data = bytearray()
        self.is_resumable = True
        self._file: Buffer | None = None
        self._model_id = model_id
        self._digests = Digests()
        self._total_bytes = 0
        self._requested_version = version

    @property
    def blake3(self) -> bytes:
        return self._digests.blake3

    def take(self, chunk: ml_pb2.ModelChunk, is_first: bool) -> None:
        """Adds a chunk. Raises Corrupt, and keeps the earlier chunks."""
        if is_first:
            self._begin(chunk)
        if chunk.offset != len(self.data):
            raise Corrupt(f"chunk at offset {chunk.offset}, expected {len(self.data)}")
        if google_crc32c.value(chunk.data) != chunk.crc32c:
            raise Corrupt(f"crc32c of the chunk at offset {chunk.offset} is wrong")
        if len(self.data) + len(chunk.data) > self._total_bytes:
            self.is_resumable = False
            raise Corrupt(f"more than {self._total_bytes} bytes")
        self.data += chunk.data

    def take_file(self, head: ml_pb2.ModelChunk, location: str) -> None:
        """Takes the whole model from a sealed file, which workerd has checked. Raises
        sealed_files.Unavailable, and Corrupt if it is another model."""
        self._begin(head)
        try:
            self._file = sealed_files.read(location, self._total_bytes)
        except (OSError, ValueError) as error:
            raise sealed_files.Unavailable(str(error)) from error

    def _begin(self, chunk: ml_pb2.ModelChunk) -> None:
        if self._requested_version is not None and chunk.version != self._requested_version:
            raise RaftgridError(
                f"requested model {self._requested_version}, received {chunk.version}"
            )
        if self._model_id and chunk.model_id != self._model_id:
            self.is_resumable = False
            raise Corrupt("it is not the requested model")
        is_resumed = self.version is not None and self.data
        if is_resumed and (chunk.version, chunk.total_bytes) != (self.version, self._total_bytes):
            self.is_resumable = False
            raise Corrupt("the model changed during the transfer")
        self.version = chunk.version
        self._total_bytes = chunk.total_bytes
        self._model_id = chunk.model_id
        self._digests = Digests(blake3=chunk.model_blake3 or self._digests.blake3)

    def finish(self) -> tuple[int, Buffer]:
        """Returns the version and the file. Raises Corrupt."""
        if self._file is not None:
            return self.version or 0, self._file
        if self._total_bytes and len(self.data) != self._total_bytes:
            # The stream ended early without an error. The next attempt continues it.
            raise Corrupt(f"{len(self.data)} bytes instead of {self._total_bytes}")
        verifier = Verifier(self._digests)
        verifier.update(self.data)
        if (mismatch := verifier.mismatch()) is not None:
            self.is_resumable = False
            raise Corrupt(mismatch)
        # Not a copy, because models can be large.
        return self.version or 0, self.data
