"""Removes private data from an error text. It rather removes too much."""

from __future__ import annotations

import contextlib
import getpass
import os
import re
import socket
from pathlib import Path

_VALUE_CHARS_MIN = 6
"""Shorter values of variables, such as 1 or true, occur in any text."""
_PATTERNS = {
    r"\w+://\S+|[\w.+-]+@[\w.-]+\.[a-z]+": "<address>",
    r"(?<![\w<>])~?/[^\s\"':,]*/(?=[\w.-]+\.(py|cpp|cc|cu|h|hpp)\b)": "",
    r"(?<![\w<>])~?/[^\s\"':,]+": "<path>",
    r"\b[A-Z][A-Z0-9_]+=(\"[^\"]*\"|'[^']*'|\S+)": "<variable>",
    r"(?i)(bearer\s+|(token|secret|password|serial)[\w ]{0,8}[\"']?[:=]\s*)\S+": "<secret>",
    r"(?i)(GPU-|MIG-)?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|(GPU|MIG)-[0-9a-f]{4,}": "<id>",
    r"(?<!\d)\d{1,3}(\.\d{1,3}){3}": "<ip>",
    r"(?i)(?<![\w:])([0-9a-f]{0,4}:){2,7}[0-9a-f]{0,4}(%\w+)?(?!\w)": "<ip>",
    r"(?<![\w+=-])(?=[\w+=-]*\d)[\w+=-]{20,}|\d{12,}": "<id>",
}


def scrub(text: str) -> str:
    values = {value for value in os.environ.values() if len(value) >= _VALUE_CHARS_MIN}
    for value in sorted(values, key=len, reverse=True):
        # The pattern for paths then removes the rest of one.
        mask = "/folder" if value.startswith("/") else "<variable>"
        text = re.sub(rf"(?<![\w/]){re.escape(value)}", mask, text)
    for pattern, mask in _PATTERNS.items():
        text = re.sub(pattern, mask, text)
    for name in sorted(filter(None, _names()), key=len, reverse=True):
        word = rf"(?i)(?<![a-z0-9]){re.escape(name)}(?![a-z])(\.[\w-]+)*"
        text = re.sub(word, "<name>", text)
    return text


def _names() -> set[str]:
    names = {socket.gethostname().partition(".")[0]}
    with contextlib.suppress(KeyError, OSError, RuntimeError):  # a container's user may have none
        names.add(getpass.getuser())
        names.add(Path.home().name)
    return names
