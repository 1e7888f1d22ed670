"""Saves the variables of a running loop between two batches, and restores them (decision 0071)."""

from __future__ import annotations

import collections
import copy
import inspect
import json
from functools import partial
from types import FrameType
from typing import (
    Any,
    Callable,
    Dict,
    FrozenSet,
    List,
    Mapping,
    NamedTuple,
    Optional,
    Sequence,
    Set,
    Tuple,
)

import torch

from .._common.limits import FIRST_COPY_BYTES_MAX, SMALL_STATE_BYTES_MAX
from .._common.redaction import TASK_SECRETS
from .._tensors.torch_module import unwrapped
from .._trainer.loop_states import Files
from .._trainer.snapshot import Snapshot
from ..errors import RaftgridError, TensorFileError
from . import _bytecode, _frames, _values
from ._slots import TENSORS, Slot, Slots

_SCALARS = "scalars"
"""The file with all values that JSON has."""
_REPLACED = "new "
_CHANGED = "changed "
"""Begin the names of the other files: the loop has assigned a new object, or changed the first
one."""
_KIND = ":kind"
"""Ends the name of a scalar that says which kind of object the loop has assigned to a variable."""
_BASE = ":base"
"""Ends the name of a scalar with the first value of a learning rate."""
_COPY = "copy"
_VIEW = "view"
_OTHER = "other"
"""A copy of the model, its `state_dict` without a copy, or an object that only the script can
make."""

Carried = Dict[str, Any]
"""Arrays that a shard takes from one batch to the next, such as a hidden state or a prefetched
batch."""


class _Scope(NamedTuple):
    """The variables of a function or a module."""

    path: str
    values: Mapping[str, Any]
    assign: Callable[[str, Any], None]
    live: FrozenSet[str]


class Variables:
    """The variables of the frames from a block down to its loop. A state has those that the script
    may still read, and that differ from their values before the loop.

    block: the frame of the `with` statement.
    searches: False leaves out the frames, so that only the model and `kept` are saved.
    """

    def __init__(self, block: FrameType, model: Any, kept: Sequence[Any], searches: bool) -> None:
        self._block = block
        self._model = model
        self._kept = list(kept)
        self._searches = searches
        self._shared_names = _names_that_functions_read(block.f_globals)
        self._objects: Dict[str, Any] = {}
        """The objects before the loop. They are searched first, so that their paths never
        change."""
        self.slots = self.search()
        """The result of the last search."""
        self._objects = {
            f"{scope.path}.{name}": value
            for scope in self._scopes(in_loop=False)
            for name, value in scope.values.items()
            if name in scope.live and _values.mark(value) is None
        }
        self._first = dict(self.search().found)
        self._first_objects = self.slots.objects
        self._copies = {path: _first_copy(path, slot.value) for path, slot in self._first.items()}
        self._packed: Dict[str, Tuple[Any, Snapshot]] = {}
        """For each path, the mark and the file of the value that it had last."""
        self._at_start: Dict[str, Any] = {}
        self._carried: Set[str] = set()

    def save(self, is_complete: bool) -> Tuple[Files, Carried]:
        """Returns the state of the job, and that of this shard.

        is_complete: the state of the job gets all variables, because no further batch follows.
        """
        slots = self.search()
        in_loop = slots.found if is_complete else self.search(in_loop=True).found
        self.slots = slots
        files = {}
        carried = {}
        scalars: Dict[str, Any] = {path + _KIND: kind for path, kind in self._kinds(slots).items()}
        # The arguments of a function are the same objects under other paths.
        first_marks = {
            id(it.value): it.mark
            for it in self._first.values()
            if type(it.value) not in _values.SCALARS
        }
        for path, slot in slots.found.items():
            first = self._first.get(path)
            is_constant = slot.mark == first_marks.get(id(slot.value)) and _values.arrays(
                slot.value
            )
            if slot.mark == first.mark if first else is_constant:
                continue
            _refuse_secret(path, slot.value)
            if type(slot.value) in _values.SCALARS:
                scalars[path] = slot.value
            elif is_complete or not self._is_data(path, slot):
                is_first = slot.value is first.value if first else id(slot.value) in first_marks
                files[(_CHANGED if is_first else _REPLACED) + path] = self._pack(path, slot)
            elif path in in_loop:
                carried[path] = _values.storable(slot.value)
        scalars.update({path + _BASE: base for path in scalars if (base := self._base_rate(path))})
        files[_SCALARS] = Snapshot([json.dumps(scalars, separators=(",", ":")).encode()])
        return files, carried

    def _base_rate(self, path: str) -> Any:
        """Returns the script's own learning rate, if the path is that of a parameter group."""
        group, _, key = path.rpartition(".")
        if key != "lr" or group.rpartition(".")[0] not in self.slots.of_shard:
            return None
        first = self._first.get(f"{group}.initial_lr") or self._first.get(path)
        return first.value if first and isinstance(first.value, float) else None

    def _kinds(self, slots: Slots) -> Dict[str, str]:
        """Returns the kinds of the objects that the loop has assigned to variables from before
        it."""
        kinds = {}
        for path, value in slots.objects.items():
            if value is self._first_objects.get(path):
                continue
            if path in slots.views:
                kinds[path] = _VIEW
            elif path in slots.modules and type(value) is type(unwrapped(self._model)):
                kinds[path] = _COPY
            elif path in self._first_objects and not isinstance(value, (dict, list, tuple)):
                kinds[path] = _OTHER
        return kinds

    def _is_data(self, path: str, slot: Slot) -> bool:
        """Returns whether the steps of this shard have assigned arrays, other than weights of the
        model."""
        value = slot.value
        if path.endswith(TENSORS) or (
            path not in self._carried and value is self._at_start.get(path)
        ):
            return False
        is_weights = isinstance(value, dict) and any(
            map(self._is_weights, (value, *value.values()))
        )
        return bool(_values.arrays(value)) and not is_weights

    def _is_weights(self, value: Any) -> bool:
        names = [name for name in value if isinstance(name, str)] if isinstance(value, dict) else []
        return any(
            name.endswith(own)
            for own, _ in unwrapped(self._model).named_parameters()
            for name in names[:1]
        )

    def _pack(self, path: str, slot: Slot) -> Snapshot:
        if path not in self._packed or self._packed[path][0] != slot.mark:
            try:
                self._packed[path] = slot.mark, _values.pack(slot.value)
            except TensorFileError as error:
                raise RaftgridError(
                    f"failed to save the loop's variable {_name(path)}: {error}"
                ) from error
        return self._packed[path][1]

    def restore(self, files: Files, carried: Carried, is_in_loop: bool = True) -> None:
        """Undoes `save`. Raises RaftgridError if this process lacks an object of the state.

        is_in_loop: False if the loop hasn't begun, so that some of its frames and objects don't
        exist.
        """
        scalars = json.loads(bytes(files[_SCALARS])) if _SCALARS in files else {}
        kinds = {
            path[: -len(_KIND)]: scalars.pop(path) for path in list(scalars) if path.endswith(_KIND)
        }
        # Many schedulers multiply the last rate. A job that continues with another one would ignore
        # it.
        for path in [path[: -len(_BASE)] for path in scalars if path.endswith(_BASE)]:
            base = scalars.pop(path + _BASE)
            scalars[path] *= (self._base_rate(path) or base) / base
        stored = {
            name.split(" ", 1)[1]: name for name in files if name.startswith((_REPLACED, _CHANGED))
        }
        wanted = {*stored, *carried, *scalars}
        slots = self._with_objects(kinds, wanted, is_in_loop)
        reset = [
            path
            for path, it in slots.found.items()
            if path not in wanted and it.mark != self._first.get(path, it).mark
        ]
        for path in reset:
            self._reset(path, slots.found[path])
        dropped = self._drop_new_attributes(slots, wanted)
        for path in sorted(wanted):
            assign = slots.setter(path)
            if assign is None and is_in_loop:
                raise _lacks(path)
            if assign is None:
                continue
            old = slots.found.get(path)
            if path in carried:
                assign(_values.like(old and old.value, _values.restored(carried[path])))
            elif path in scalars:
                assign(scalars[path])
            elif not self._has(path, old, files[stored[path]]):
                self._assign(
                    path,
                    old,
                    assign,
                    _values.unpack(files[stored[path]]),
                    stored[path].startswith(_CHANGED),
                )
        found = (self.search() if reset or dropped or stored or carried else slots).found
        self._first.update({path: found[path] for path in reset if path in found})
        self._packed = {
            path: (found[path].mark, files[name])
            for path, name in stored.items()
            if path in found and path not in carried
        }
        self._at_start = {path: slot.value for path, slot in found.items()}
        self._carried = set(carried)

    def _has(self, path: str, slot: Optional[Slot], file: Snapshot) -> bool:
        mark, known = self._packed.get(path, (None, file))
        is_same = known is file or (
            len(known) == len(file) <= SMALL_STATE_BYTES_MAX and bytes(known) == bytes(file)
        )
        return slot is not None and slot.mark == mark and is_same

    def _assign(
        self,
        path: str,
        old: Optional[Slot],
        assign: Callable[[Any], None],
        value: Any,
        in_place: bool,
    ) -> None:
        """Keeps a container, because other variables may refer to it. But it never writes into an
        object from before the loop that the loop has only replaced."""
        first = self._first.get(path)
        target = first if in_place and first else old
        is_replaced = (
            not in_place
            and old is not None
            and (_values.is_array(old.value) or (first and old.value is first.value))
        )
        if (
            target is not None
            and not is_replaced
            and not path.endswith(TENSORS)
            and _values.fill(target.value, value)
        ):
            assign(target.value)
        else:
            assign(_values.like(old and old.value, value))

    def _reset(self, path: str, slot: Slot) -> None:
        """Gives a slot the value that it had before the loop."""
        first = self._first[path]
        file = self._copies[path]
        if not path.endswith(TENSORS) and _values.mark(first.value) == first.mark:
            slot.assign(first.value)
        elif file is not None:
            self._assign(path, slot, slot.assign, _values.unpack(file), in_place=True)
        else:
            raise RaftgridError(
                f"the loop changes the large variable {_name(path)}: pass it in keep=[…]"
            )

    def _drop_new_attributes(self, slots: Slots, wanted: Set[str]) -> bool:
        """Deletes the attributes that the loop has created after a state. Returns whether there
        were any."""
        new = slots.found.keys() - self._first.keys() - wanted
        # A state leaves out the arrays from before the loop, whichever variable refers to them.
        constants = (
            {id(it.value) for it in self._first.values() if _values.arrays(it.value)}
            if new
            else set()
        )
        has_dropped = False
        for path in new:
            owner_path, _, name = path.rpartition(".")
            owner = slots.objects.get(owner_path)
            is_old = owner is self._first_objects.get(owner_path) and not isinstance(
                owner, torch.nn.Module
            )
            attributes = getattr(owner, "__dict__", None) if is_old else None
            if (
                type(attributes) is dict
                and name in attributes
                and id(attributes[name]) not in constants
            ):
                del attributes[name]
                has_dropped = True
        return has_dropped

    def _with_objects(self, kinds: Dict[str, str], wanted: Set[str], is_in_loop: bool) -> Slots:
        """Makes and drops objects, so that the variables have those of a state. Returns the search
        after it."""
        slots = self.search()
        has_changed = False
        own = self._kinds(slots)
        for path, kind in kinds.items():
            assign = slots.setter(path)
            if own.get(path) == kind or assign is None:
                continue
            if kind == _OTHER and is_in_loop:
                raise _lacks(path)
            if kind != _OTHER:
                model = unwrapped(self._model)
                has_changed = True
                assign(copy.deepcopy(model) if kind == _COPY else model.state_dict())
        for path, value in slots.objects.items():
            # The variable was plain in the state: None, or an empty container.
            is_surplus = path in wanted or (
                path in self._first and not any(each.startswith(path + ".") for each in wanted)
            )
            if is_surplus and path not in kinds and _has_only_meters(value, slots, path):
                value.clear()
                has_changed = True
            elif (
                is_surplus and path not in kinds and path in own and (assign := slots.setter(path))
            ):
                assign(self._first[path].value if path in self._first else None)
                has_changed = True
        for path, value in [
            *slots.objects.items(),
            *((path, slot.value) for path, slot in slots.found.items()),
        ]:
            if isinstance(
                value, collections.defaultdict
            ):  # such as one with a meter for each metric
                keys = {
                    each[len(path) + 1 :].split(".")[0]
                    for each in wanted
                    if each.startswith(path + ".")
                }
                has_changed |= bool([value[key] for key in sorted(keys - set(map(str, value)))])
        return self.search() if has_changed else slots

    def search(self, in_loop: bool = False) -> Slots:
        """Finds the slots of the loop.

        in_loop: leaves out the variables that only the code after the loop reads.
        """
        slots = Slots(self._model, self._kept)
        for number, each in enumerate(self._kept):
            slots.add(f"keep{number}", each, partial(_fill, each))
        scopes = self._scopes(in_loop)
        for are_objects in (True, False):
            for scope in scopes:
                slots.owners[scope.path] = scope.assign
                for name, value in sorted(scope.values.items()):
                    path = f"{scope.path}.{name}"
                    is_object = path in self._objects and self._objects[path] is value
                    if is_object if are_objects else name in scope.live and not is_object:
                        slots.add(path, value, partial(scope.assign, name))
        self.slots = slots
        return slots

    def _scopes(self, in_loop: bool) -> List[_Scope]:
        if not self._searches:
            return []
        frames = _frames.of_loop(self._block)
        module = self._block.f_globals
        shared = self._shared_names.union(
            *(_bytecode.global_reads(it.f_code) for it in frames if it.f_globals is module)
        )
        scopes = []
        for depth, frame in enumerate(frames):
            live = _bytecode.live_names(frame, in_next_iteration=in_loop)
            if frame.f_locals is module:
                shared |= live
            else:
                path = f"{depth}{frame.f_code.co_name}"
                scopes.append(
                    _Scope(path, dict(frame.f_locals), partial(_frames.assign, frame), live)
                )
        own = {name: value for name, value in module.items() if not name.startswith("__")}
        return [_Scope("module", own, module.__setitem__, shared), *scopes]


def _names_that_functions_read(module: Mapping[str, Any]) -> FrozenSet[str]:
    classes = [
        each
        for each in module.values()
        if type(each) is type and each.__module__ == module.get("__name__")
    ]
    members = [*module.values(), *(member for each in classes for member in vars(each).values())]
    functions = [inspect.unwrap(each) for each in members if inspect.isfunction(each)]
    return frozenset().union(
        *(
            _bytecode.global_reads(it.__code__)
            for it in functions
            if getattr(it, "__globals__", None) is module
        )
    )


def _first_copy(path: str, value: Any) -> Optional[Snapshot]:
    """Returns None for a value that can't change, and for a large one, which is usually the
    data."""
    size_bytes = sum(each.nbytes for each in _values.arrays(value))
    if type(value) in _values.SCALARS or (
        size_bytes > FIRST_COPY_BYTES_MAX and not path.startswith("keep")
    ):
        return None
    try:
        return _values.pack(value)
    except TensorFileError:
        return None


def _fill(kept: Any, value: Any) -> None:
    if value is not kept:
        _values.fill(kept, value)


def _has_only_meters(value: Any, slots: Slots, path: str) -> bool:
    """Returns whether a container has objects whose values are saved, and so can be made again."""
    is_container = isinstance(value, (dict, list)) and path not in slots.views
    return is_container and any(each.startswith(path + ".") for each in slots.objects)


def _lacks(path: str) -> RaftgridError:
    return RaftgridError(
        f"the loop has created {_name(path)}, which a new process lacks: "
        "create it before the block, or in each epoch"
    )


def _name(path: str) -> str:
    return f"`{path.split('.', 1)[-1].split(':')[0]}`"


def _refuse_secret(path: str, value: Any) -> None:
    """Raises RaftgridError if a variable that would be sent contains a secret."""
    if TASK_SECRETS and (name := TASK_SECRETS.find(repr(value).encode())):
        raise RaftgridError(
            f"the loop's variable {path} contains the secret {name}, and would be stored in the "
            "cluster: set it before the block, or inside a function"
        )
