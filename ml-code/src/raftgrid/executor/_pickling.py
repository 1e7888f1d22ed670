"""Pickles calls and their outcomes, with closures and with the classes of a script."""

from __future__ import annotations

import contextlib
import functools
import importlib
import io
import pickle
import sys
import traceback
from collections.abc import Callable, Sequence
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

import cloudpickle

from .._common.limits import BLOB_BYTES_MIN
from .._common.redaction import Redaction
from ..errors import CallStopped, CallTimedOut, NotPicklable, RemoteError, WorkerFailed
from . import _unpicklable
from ._imports import imports_of_code
from ._messages import FAILED, NOT_PICKLABLE, RAISED, RETURNED, STOPPED, TIMED_OUT, Outcome

Invocation = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]

_TEXT_MAX = 16_000
"""Characters of a traceback. The end of a longer one is kept."""
_SEARCH_DEPTH_MAX = 4
_SEARCH_ITEMS_MAX = 16
"""The search for large values enters containers up to this length. Longer ones stay whole."""
_GLOBAL_GENERATORS = {
    "Random": ("random", "random"),
    "RandomState": ("numpy.random", "random"),
    "Generator": ("torch", "default_generator"),
}
"""By class: a module, and its name for the generator or for a method of it. `from random import
random` holds one, and its copies would all draw the same numbers."""
_CACHED_FUNCTION = type(functools.cache(abs))
_PICKLED_BY_NAME = (type, FunctionType, _CACHED_FUNCTION)
_ERRORS = {
    FAILED: WorkerFailed,
    NOT_PICKLABLE: NotPicklable,
    STOPPED: CallStopped,
    TIMED_OUT: CallTimedOut,
}


class Pickled(NamedTuple):
    pickles: list[memoryview]
    buffers: list[memoryview]
    """The large arrays, without a copy."""
    modules: frozenset[str]
    """The top-level modules that a worker imports for the pickles, or for the code in them."""

    @property
    def pieces(self) -> list[memoryview]:
        """The pickles, an empty piece, and the arrays."""
        return [*self.pickles, memoryview(b""), *self.buffers]


class Pickler(cloudpickle.Pickler):
    """Also handles the global random generators, and the cached functions of a script."""

    def reducer_override(self, value: Any) -> Any:
        if _is_global(value):
            return _generator, _GLOBAL_GENERATORS[type(value).__name__]
        if type(value) is _CACHED_FUNCTION and value.__module__ == "__main__":
            return _cached, (value.__wrapped__, value.cache_parameters())
        return super().reducer_override(value)


def _is_global(value: Any) -> bool:
    place = _GLOBAL_GENERATORS.get(type(value).__name__)
    return place is not None and place[0] in sys.modules and _generator(*place) is value


def _global(module: str, name: str) -> Any:
    return getattr(importlib.import_module(module), name)


def _generator(module: str, name: str) -> Any:
    found = _global(module, name)
    return getattr(found, "__self__", found)


def _cached(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


class _CallPickler(Pickler):
    """Notes the classes that the script defines at its top level, and the modules in use."""

    def __init__(
        self, file: io.BytesIO, buffer_callback: Callable[[pickle.PickleBuffer], bool]
    ) -> None:
        super().__init__(file, 5, buffer_callback)
        self.script_classes: list[type] = []
        self.modules: set[str] = set()

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type) and _is_script_class(value):
            self.script_classes.append(value)
        reduced = super().reducer_override(value)
        if isinstance(value, FunctionType) and reduced is not NotImplemented:
            _check_generators(value)
        if isinstance(value, CodeType):
            self.modules |= imports_of_code(value)
        elif isinstance(value, ModuleType):
            self.modules.add(value.__name__.partition(".")[0])
        elif reduced is NotImplemented and isinstance(value, _PICKLED_BY_NAME):
            self.modules.add(str(value.__module__).partition(".")[0])
        return reduced


class _CopiedGeneratorError(Exception):
    """All calls would draw the same numbers."""


def _check_generators(function: FunctionType) -> None:
    """Call it for a function that travels with copies of its variables."""
    names = _names_in(function.__code__)
    if not names.isdisjoint(("seed", "manual_seed")):
        return
    variables = {name: function.__globals__.get(name) for name in names}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        with contextlib.suppress(ValueError):  # it has no value yet
            variables[name] = cell.cell_contents
    for name, value in variables.items():
        package = str(type(value).__module__).partition(".")[0]
        is_generator = type(value).__name__ in _GLOBAL_GENERATORS
        if is_generator and package in ("random", "numpy", "torch") and not _is_global(value):
            raise _CopiedGeneratorError(
                f"each call of {function.__qualname__} would draw the same numbers from its copy "
                f"of `{name}`; try: pass a seed or a generator to each call as an argument"
            )


def _names_in(code: CodeType) -> set[str]:
    inner = [each for each in code.co_consts if isinstance(each, CodeType)]
    return set(code.co_names).union(*map(_names_in, inner))


class _OutcomePickler(Pickler):
    """Refers to the classes of the script by name. A copy would be another class in its next
    run."""

    def __init__(self, file: io.BytesIO, script_classes: Sequence[type]) -> None:
        super().__init__(file, 5)
        self._script_classes = script_classes

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type) and value in self._script_classes:
            return _global, ("__main__", value.__name__)
        return super().reducer_override(value)


def _is_script_class(kind: type) -> bool:
    return (
        kind.__module__ == "__main__"
        and getattr(sys.modules["__main__"], kind.__name__, None) is kind
    )


def _dump_in_turn(values: Sequence[Any]) -> Pickled:
    """Makes a pickle for each value. The last one ends with the classes of the script. A pickle
    refers to the objects of those before it."""
    file = io.BytesIO()
    buffers = []

    def is_inline(buffer: pickle.PickleBuffer) -> bool:
        if buffer.raw().nbytes < BLOB_BYTES_MIN:
            return True
        buffers.append(buffer.raw())
        return False

    pickler = _CallPickler(file, is_inline)
    starts = []
    for value in values:
        starts.append(file.tell())
        pickler.dump(value)
    pickler.dump(list(pickler.script_classes))
    data = memoryview(file.getvalue())
    pickles = [data[start:end] for start, end in zip(starts, [*starts[1:], len(data)])]
    return Pickled(pickles, buffers, frozenset(pickler.modules))


def _parts(value: Any) -> Sequence[Any]:
    """Returns the items of a short container, which a script may make again for each call."""
    if type(value) is functools.partial:
        return value.func, value.args, value.keywords
    if type(value) in (tuple, list, dict) and len(value) <= _SEARCH_ITEMS_MAX:
        return list(value.values() if type(value) is dict else value)
    return ()


def _large_values(invocation: Invocation) -> list[Any]:
    """Returns the parts of a call that have large pickles. The bytes of a pickle can depend on
    those before it, so the largest comes first. Containers follow their items."""
    seen: set[int] = set()
    items: list[tuple[int, Any]] = []
    containers: list[Any] = []

    def search(value: Any, depth: int) -> int:
        """Returns the bytes that the value adds to the pickle of its container."""
        if id(value) in seen:
            return 0
        seen.add(id(value))
        parts = _parts(value) if depth < _SEARCH_DEPTH_MAX else ()
        if parts:
            size = sum(search(part, depth + 1) for part in parts)
        else:
            size = len(_dump_in_turn([value]).pickles[0])
        if size < BLOB_BYTES_MIN:
            return size
        if parts:
            containers.append(value)
        else:
            items.append((size, value))
        return 0

    function, args, kwargs = invocation
    for value in (function, *args, *kwargs.values()):
        search(value, 0)
    items.sort(key=lambda item: -item[0])
    return [value for _, value in items] + containers


def dump_call(invocation: Invocation) -> Pickled:
    """Gives each large value a pickle of its own, so calls with the same value have an equal piece.
    Raises NotPicklable."""
    try:
        pickled = _dump_in_turn([invocation])
        if len(pickled.pickles[0]) < BLOB_BYTES_MIN:
            return pickled
        pickled.pickles.clear()  # frees their memory
        return _dump_in_turn([*_large_values(invocation), invocation])
    except _CopiedGeneratorError as error:
        raise NotPicklable(str(error)) from None
    except Exception as error:
        name = getattr(invocation[0], "__qualname__", type(invocation[0]).__name__)
        culprit = _unpicklable.describe(invocation, _can_pickle)
        raise NotPicklable(
            f"failed to pickle the call of {name}: {f'{culprit}: ' if culprit else ''}{error}; "
            "try: make files, locks and connections inside the function"
        ) from error


def _can_pickle(value: Any) -> bool:
    try:
        _dump_in_turn([value])
    except Exception:
        return False
    return True


def _load_call(pieces: Sequence[Any]) -> tuple[Invocation, list[type]]:
    count = [len(piece) for piece in pieces].index(0)
    file = io.BytesIO(b"".join(pieces[:count]))
    unpickler = pickle.Unpickler(file, buffers=pieces[count + 1 :])
    *_, invocation = (unpickler.load() for _ in range(count))
    return invocation, unpickler.load()


def run_call(pieces: Sequence[Any], redaction: Redaction) -> Outcome:
    """Calls the function of `dump_call`. The outcome has no secret, because readers can see it."""
    kind, data, text, exception = _call(pieces)
    assert isinstance(data, bytes)
    if kind != RETURNED:
        text = redaction.text(text)[-_TEXT_MAX:]
        exception = redaction.text(exception)[:_TEXT_MAX]
        return Outcome(kind, redaction.pickle(data) or b"", text, exception)
    secret = redaction.find(data)
    if secret is None:
        return Outcome(RETURNED, data)
    cause = f"failed to store the result: it contains the secret {secret}"
    return Outcome(NOT_PICKLABLE, b"", f"{cause}; try: return it without that value")


def _call(pieces: Sequence[Any]) -> Outcome:
    try:
        (function, args, kwargs), script_classes = _load_call(pieces)
    except (Exception, SystemExit) as error:
        hint = (
            "Executor(requirements=[...]) for packages, "
            "or Executor(folder='.') for modules that are imported by a computed name"
        )
        return Outcome(
            FAILED,
            b"",
            f"the worker failed to unpickle the call: {error!r}; try: {hint}",
        )
    dump = functools.partial(_dump_outcome, script_classes)
    try:
        value = function(*args, **kwargs)
    except BaseException as error:  # also SystemExit, as in ProcessPoolExecutor
        return _raised(error, dump)
    try:
        return Outcome(RETURNED, dump(value))
    except SystemExit as error:
        return _raised(error, dump)
    except Exception as error:
        return Outcome(
            NOT_PICKLABLE,
            b"",
            f"failed to pickle the result: {error}; try: return plain data",
        )


def _raised(error: BaseException, dump: Callable[[Any], bytes]) -> Outcome:
    frames = error.__traceback__ and error.__traceback__.tb_next
    text = "".join(traceback.format_exception(type(error), error, frames))
    exception = f"{type(error).__name__}: {_message_of(error)}"
    try:
        return Outcome(RAISED, dump(error), text, exception)
    except (Exception, SystemExit):
        return Outcome(RAISED, b"", text, exception)


def _message_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:
        return ""


def _dump_outcome(script_classes: Sequence[type], value: Any) -> bytes:
    file = io.BytesIO()
    _OutcomePickler(file, script_classes).dump(value)
    return file.getvalue()


def load_outcome(outcome: Outcome, data: bytes) -> tuple[Any, Any]:
    """Returns the value and None, or None and the exception. `data` has the bytes of its piece."""
    if outcome.kind in _ERRORS:
        return None, _ERRORS[outcome.kind](outcome.text)
    if outcome.kind == RETURNED:
        try:
            return pickle.loads(data), None
        except (Exception, SystemExit) as error:
            hint = "define its classes in this script, and install the packages of the workers"
            return None, NotPicklable(f"failed to unpickle the result: {error!r}; try: {hint}")
    remote = RemoteError(f"on the worker:\n{outcome.text.rstrip()}")
    try:
        raised = pickle.loads(data)
        raised.__cause__ = remote
    except (Exception, SystemExit):
        return None, remote
    return None, raised
