"""Access files: all that a user, a worker or a task needs to call a cluster.
crates/network/client/src/access_file.rs has the same format."""

from __future__ import annotations

import ipaddress
import json
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from .._common.limits import ACCESS_FILE_BYTES_MAX
from ..errors import RaftgridError
from .tokens import Hidden, Token

DEFAULT_ENDPOINT = "127.0.0.1:40051"


@dataclass(frozen=True)
class Access:
    """The content of an access file."""

    endpoints: Sequence[str] = ()
    cluster: str = ""
    ca: str = field(default="", repr=False)
    """The authorities of the cluster, as PEM. Without them, connections are not encrypted."""
    token: Token | None = None
    token_file: str = ""
    """Another program can keep a fresh JWT there. `token` is what the file contained at first."""

    @classmethod
    def read(cls, path: str | Path) -> Access:
        """Reads a file, or standard input if `path` is `-`. Raises RaftgridError."""
        try:
            return cls._parse(_read_text(path))
        except OSError as error:
            cause = (
                f"{error.strerror}: {error.filename}"
                if error.filename != str(path)
                else error.strerror
            )
        except ValueError as error:
            cause = str(error)
        # The first exception may contain the file, so this one must not refer to it. And a user may
        # have given a token instead of a path.
        message = f"failed to use the access file {path}: {cause}"
        raise RaftgridError(re.sub("rg[ujnth]_[0-9a-f.]{64,}", "TOKEN", message))

    @classmethod
    def _parse(cls, text: Hidden) -> Access:
        try:
            fields = json.loads(text)
        except (ValueError, RecursionError):
            fields = None
        if not isinstance(fields, dict):
            raise ValueError("it is not the JSON of `gridctl user add` or `gridctl node invite`")
        endpoints = fields.get("endpoints")
        if not (endpoints and isinstance(endpoints, list) and all(map(_is_endpoint, endpoints))):
            raise ValueError("`endpoints` must be a list of HOST:PORT")
        cluster, ca, token, token_file = (
            _text(fields, name) for name in ("cluster", "ca", "token", "token_file")
        )
        if ca is not None and "-----BEGIN CERTIFICATE-----" not in ca:
            raise ValueError("`ca` must be certificates in PEM")
        if ca is not None and not re.fullmatch(r"[\w-]{1,63}", cluster or "", re.ASCII):
            raise ValueError("`cluster` must be the name of the cluster that `ca` belongs to")
        if token_file:
            token_file = os.path.abspath(token_file)
            token = _read_text(token_file)
        parsed = None if token is None else Token(Hidden(token))
        return cls(endpoints, cluster or "", ca or "", parsed, token_file or "")

    def to_json(self) -> Hidden:
        """Returns the content of the file, with the token."""
        token = self.token and self.token.secret
        fields = dict(cluster=self.cluster, endpoints=list(self.endpoints), ca=self.ca, token=token)
        fields["token_file"] = self.token_file
        return Hidden(
            json.dumps({name: value for name, value in fields.items() if value}, indent=2) + "\n"
        )

    def with_endpoints(self, endpoints: Sequence[str]) -> Access:
        """Replaces the endpoints, unless none are given."""
        return replace(self, endpoints=endpoints or self.endpoints)

    def token_for(self, endpoint: str) -> Token | None:
        """Returns the current token, or None if it would cross a network without encryption."""
        if self.token is None or not (self.ca or _is_loopback(endpoint)):
            return None
        if self.token_file:
            try:
                return Token(_read_text(self.token_file))
            except (OSError, ValueError):
                pass  # the other program may be writing it
        return self.token


def find_access(path: str = "", endpoints: str | None = None, default_endpoint: str = "") -> Access:
    """Reads `path`, else the file that RAFTGRID_ACCESS names, else that of `gridctl login`.

    `endpoints`, else RAFTGRID_ENDPOINTS, replace those of the file. Raises ValueError if they are
    invalid or missing, and RaftgridError if the file can't be used.
    """
    given = given_endpoints(endpoints)
    path = path or os.environ.get("RAFTGRID_ACCESS", "")
    if path:
        return Access.read(path).with_endpoints(given)
    login = os.path.join(
        os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "raftgrid/access.json"
    )
    if os.access(login, os.R_OK):
        access = Access.read(login)
        # Other endpoints may belong to another cluster, which must not get the token.
        if not given or set(given) & set(access.endpoints):
            return access.with_endpoints(given)
    return Access(given or parse_endpoints(default_endpoint))


def given_endpoints(option: str | None) -> list[str]:
    """Returns the endpoints of an option, else of RAFTGRID_ENDPOINTS, else none. Raises
    ValueError."""
    text = option if option is not None else os.environ.get("RAFTGRID_ENDPOINTS") or None
    return [] if text is None else parse_endpoints(text)


def parse_endpoints(text: str) -> list[str]:
    """Splits a list of HOST:PORT, separated by commas. Raises ValueError."""
    endpoints = [part.strip() for part in text.split(",") if part.strip()]
    for endpoint in endpoints:
        if not _is_endpoint(endpoint):
            raise ValueError(f"endpoint {endpoint!r} is not HOST:PORT")
    if not endpoints:
        raise ValueError(f"no endpoint is given (example: {DEFAULT_ENDPOINT})")
    return endpoints


def _is_endpoint(value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(".+:[0-9]+", value) is not None


def _is_loopback(endpoint: str) -> bool:
    host = endpoint.rpartition(":")[0]
    try:
        return host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


def _text(fields: dict[str, Any], name: str) -> str | None:
    value = fields.get(name)
    if value is not None and not isinstance(value, str):
        raise ValueError(f"`{name}` must be a string")
    return value


def _read_text(path: str | Path) -> Hidden:
    if path == "-":
        return Hidden(sys.stdin.read(ACCESS_FILE_BYTES_MAX))
    with open(path, encoding="utf-8-sig", errors="replace") as file:
        return Hidden(file.read(ACCESS_FILE_BYTES_MAX))
