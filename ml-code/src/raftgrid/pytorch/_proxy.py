"""A loader with other batches than the one that it stands for."""

from __future__ import annotations

from typing import Any, Callable, Iterator, Optional


class Proxy:
    """Has the attributes of a loader, but other batches."""

    def __init__(
        self, loader: Any, iterate: Callable[[], Iterator[Any]], length: Callable[[], Optional[int]]
    ) -> None:
        vars(self).update(_loader=loader, _iterate=iterate, _length=length)

    def __iter__(self) -> Iterator[Any]:
        batches: Iterator[Any] = self._iterate()
        return batches

    def __len__(self) -> int:
        length: Optional[int] = self._length()
        if length is None:
            raise TypeError("a stream has no length")
        return length

    def __getattr__(self, name: str) -> Any:
        if name == "_loader":  # a copy has none at first
            raise AttributeError(name)
        return getattr(self._loader, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._loader, name, value)


class LoaderProxy(Proxy):
    """Passes for its DataLoader. `accelerator.prepare` makes a new loader from its batch sampler,
    so that has its length, too."""

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return type(self._loader)

    @property
    def batch_sampler(self) -> Any:
        sampler = self._loader.batch_sampler
        return None if sampler is None else Proxy(sampler, lambda: iter(sampler), self._length)


def original(loader: Any) -> Any:
    """Returns what a proxy stands for, and anything else as it is."""
    return original(vars(loader)["_loader"]) if isinstance(loader, Proxy) else loader
