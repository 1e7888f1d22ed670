"""Decides whether a client connects through an HTTP proxy, by the rule of gridctl and workerd."""

from __future__ import annotations

import ipaddress
import os
import socket
from urllib.parse import urlsplit

_VARIABLES = ("grpc_proxy", "https_proxy", "HTTPS_PROXY", "http_proxy", "HTTP_PROXY")
_PROBE_TIMEOUT_S = 1.0


def find(endpoint: str) -> str | None:
    """Returns the URL of the proxy. `grpc_proxy` always counts. The others count only if this
    machine has no way of its own to the endpoint, because a proxy for the internet often can't
    reach a cluster next door."""
    url = next(filter(None, map(os.environ.get, _VARIABLES)), None)
    host, _, port = endpoint.rpartition(":")
    address = (host.strip("[]"), int(port) if port.isdigit() else 0)
    if url is None or _is_loopback(address[0]):
        return None
    url = url if "://" in url else f"http://{url}"
    if os.environ.get("grpc_proxy") or not _has_route(address):
        return url
    try:
        socket.create_connection(address, _PROBE_TIMEOUT_S).close()
    except OSError:
        return url if _reaches(url, endpoint) else None
    return None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _has_route(address: tuple[str, int]) -> bool:
    try:
        family, kind, _, _, resolved = socket.getaddrinfo(*address, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(resolved)  # sends nothing
    except OSError:
        return False
    return True


def _reaches(url: str, endpoint: str) -> bool:
    parts = urlsplit(url)
    try:
        with socket.create_connection(
            (parts.hostname, parts.port or 80), _PROBE_TIMEOUT_S
        ) as proxy:
            proxy.sendall(f"CONNECT {endpoint} HTTP/1.0\r\n\r\n".encode())
            # 407 asks for the password, which gRPC sends.
            return proxy.recv(12, socket.MSG_WAITALL).endswith((b" 200", b" 407"))
    except (OSError, ValueError):
        return False
