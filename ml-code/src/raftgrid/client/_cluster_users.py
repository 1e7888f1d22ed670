"""Tells the objects that use a local cluster that it is about to stop."""

from __future__ import annotations

from collections.abc import Callable, Sequence

_endpoints_of: dict[Callable[[], None], Sequence[str]] = {}


def add(on_stop: Callable[[], None], endpoints: Sequence[str]) -> None:
    _endpoints_of[on_stop] = endpoints


def remove(on_stop: Callable[[], None]) -> None:
    _endpoints_of.pop(on_stop, None)


def notify(endpoints: Sequence[str]) -> None:
    """Calls and removes the functions of the cluster with these endpoints."""
    for on_stop, own_endpoints in list(_endpoints_of.items()):
        if set(own_endpoints) & set(endpoints):
            remove(on_stop)
            on_stop()
