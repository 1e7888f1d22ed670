"""Large arguments and results of an executor. Each is an artifact."""

from __future__ import annotations

import secrets
from typing import IO

from .._client import artifacts
from .._client.control_plane import Client
from .._common.limits import BLOB_BYTES_MIN
from .._tensors.tensor_file import Buffer, File
from ..errors import NotFound
from ._messages import Piece


class Blobs:
    """The artifacts with `prefix` at the start of their names."""

    def __init__(self, client: Client, prefix: str) -> None:
        self._client = client
        self.prefix = prefix

    def put(self, name: str, data: Buffer) -> None:
        """Does nothing if the name exists."""
        if not artifacts.digest_of(self._client, self.prefix + name):
            artifacts.put(self._client, self.prefix + name, File([data]), "value")

    def put_result(self, data: bytes) -> Piece:
        """Returns small data as they are. A blob belongs to one call, so its reader can delete
        it."""
        if len(data) < BLOB_BYTES_MIN:
            return data
        name = secrets.token_hex(16)
        artifacts.put(self._client, self.prefix + name, data, "value")
        return name

    def get(self, piece: Piece) -> bytes:
        """Raises NotFound."""
        data = (
            piece if isinstance(piece, bytes) else artifacts.get(self._client, self.prefix + piece)
        )
        if data is None:
            raise NotFound(f"artifact {self.prefix}{piece!s} was deleted")
        return data

    def get_into(self, name: str, file: IO[bytes]) -> None:
        """Raises NotFound."""
        if not artifacts.get_into(self._client, self.prefix + name, file):
            raise NotFound(f"artifact {self.prefix}{name} was deleted")

    def delete(self, name: str) -> None:
        artifacts.delete(self._client, self.prefix + name)

    def names(self) -> list[str]:
        return [it.removeprefix(self.prefix) for it in artifacts.names(self._client, self.prefix)]

    def delete_all(self) -> None:
        for name in self.names():
            self.delete(name)
