"""Replaces the parts of torch that `raftgrid.torchrun` imports, for machines without torch.

The classes have the interfaces of torch 2.7, without an implementation.
"""

import contextlib
import importlib.util
import sys
import types
from abc import ABC, abstractmethod


class RendezvousError(Exception):
    pass


class RendezvousConnectionError(RendezvousError):
    pass


class RendezvousStateError(RendezvousError):
    pass


class RendezvousHandler:
    pass


class RendezvousParameters:
    def __init__(self, backend, endpoint, run_id, min_nodes, max_nodes, local_addr=None, **kwargs):
        if not backend:
            raise ValueError("The rendezvous backend name must be a non-empty string.")
        self.backend = backend
        self.endpoint = endpoint
        self.run_id = run_id
        self.min_nodes = min_nodes
        self.max_nodes = max_nodes
        self.local_addr = local_addr
        self.config = kwargs

    def get(self, key, default=None):
        return self.config.get(key, default)

    def get_as_int(self, key, default=None):
        value = self.get(key, default)
        return value if value is None else int(value)


class RendezvousBackend(ABC):
    @property
    @abstractmethod
    def name(self):
        """Get the name of the backend."""

    @abstractmethod
    def get_state(self):
        """Get the rendezvous state: a tuple of the encoded state and its fencing token, or None if
        there is no state."""

    @abstractmethod
    def set_state(self, state, token=None):
        """Set the state conditionally: (state, token, whether it was set), or None if no state is
        found."""


class Store:
    def __init__(self):
        self.initialized = True


class Handler(RendezvousHandler):
    def __init__(self, store, backend, params):
        self.store = store
        self.backend = backend
        self.params = params


@contextlib.contextmanager
def in_place():
    """Replaces torch inside of a `with` block, unless torch is installed."""
    if importlib.util.find_spec("torch") is not None:
        yield
        return
    distributed = types.ModuleType("torch.distributed")
    distributed.Store = Store
    rendezvous = types.ModuleType("torch.distributed.elastic.rendezvous")
    rendezvous.RendezvousHandler = RendezvousHandler
    rendezvous.RendezvousParameters = RendezvousParameters
    api = types.ModuleType("torch.distributed.elastic.rendezvous.api")
    api.RendezvousConnectionError = RendezvousConnectionError
    api.RendezvousStateError = RendezvousStateError
    dynamic = types.ModuleType("torch.distributed.elastic.rendezvous.dynamic_rendezvous")
    dynamic.RendezvousBackend = RendezvousBackend
    dynamic.Token = object
    dynamic.create_handler = Handler
    elastic = types.ModuleType("torch.distributed.elastic")
    modules = {
        module.__name__: module
        for module in (types.ModuleType("torch"), distributed, elastic, rendezvous, api, dynamic)
    }
    sys.modules.update(modules)
    try:
        yield
    finally:
        for name in modules:
            del sys.modules[name]
