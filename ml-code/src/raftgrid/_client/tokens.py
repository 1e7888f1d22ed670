"""Tokens, as crates/network/rpc/src/token.rs describes them."""

from __future__ import annotations

import re

from .._common.limits import TOKEN_BYTES_MAX


class Hidden(str):
    """A secret text. Tracebacks that list variables don't show it."""

    def __repr__(self) -> str:
        return "<hidden>"


class Token:
    """A secret of raftgrid, or a JWT. Neither `repr` nor `str` shows it."""

    def __init__(self, text: Hidden) -> None:
        """Ignores white space around the text. Raises ValueError if it can't be a token."""
        self.secret = Hidden(text.strip())
        if len(self.secret) > TOKEN_BYTES_MAX or not re.fullmatch("[!-~]+", self.secret):
            raise ValueError(f"a token has 1 to {TOKEN_BYTES_MAX} ASCII characters and no spaces")

    def to_header(self) -> Hidden:
        """Returns the value of the metadata `authorization`."""
        return Hidden(f"Bearer {self.secret}")

    def __repr__(self) -> str:
        return "Token(hidden)"
