"""Decides whether a client connects through an HTTP proxy, by the rule of gridctl and workerd."""

from __future__ import annotations

import ipaddress
import os
import socket


def is_needed(endpoint: str) -> bool:
    """`grpc_proxy` always counts. `https_proxy` counts only if this machine has no route to the
    endpoint, because a proxy for the internet often can't reach a cluster next door."""
    if not (os.environ.get("grpc_proxy") or os.environ.get("https_proxy")):
        return False
    host, _, port = endpoint.rpartition(":")
    try:
        family, kind, _, _, address = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(address)  # sends nothing
    except OSError:
        return True
    return bool(os.environ.get("grpc_proxy")) and not ipaddress.ip_address(address[0]).is_loopback
