"""Checks bytes against the hashes that were announced for them.

Files that leave the cluster have a SHA-256. Gradients, states and the models between two rounds
have a BLAKE3.
"""

from __future__ import annotations

import hashlib
from typing import Any, NamedTuple

from blake3 import blake3


class Digests(NamedTuple):
    """The hashes of a file. An empty one isn't known."""

    sha256: bytes = b""
    blake3: bytes = b""


UNKNOWN = Digests()


class Verifier:
    """Hashes a file in pieces, with only the functions that `expected` needs."""

    def __init__(self, *expected: Digests) -> None:
        self._checks: list[tuple[str, Any, bytes]] = []
        for digest in {each.sha256 for each in expected if each.sha256}:
            self._checks.append(("SHA-256", hashlib.sha256(), digest))
        for digest in {each.blake3 for each in expected if each.blake3}:
            self._checks.append(("BLAKE3", blake3(), digest))

    def update(self, data: bytes | bytearray) -> None:
        for _, hasher, _ in self._checks:
            hasher.update(data)

    def mismatch(self) -> str | None:
        """Says which hash of the bytes so far isn't the expected one, or returns None."""
        for name, hasher, digest in self._checks:
            if hasher.digest() != digest:
                return f"{name} differs from the one announced"
        return None
