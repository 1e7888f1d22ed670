"""Lets a resumed script change the settings of its optimizers.

`load_state_dict` brings the old learning rate back. A user who resumes a job with a lower one would
get no effect, and no message.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

Settings = list[dict[str, Any]]
"""Those that the script has given to each group of parameters."""


def of_optimizer(optimizer: Any) -> Settings:
    """Call it before the optimizer trains or loads a state."""
    found = []
    for group in optimizer.param_groups:
        own = {
            name: value for name, value in group.items() if isinstance(value, (int, float, tuple))
        }
        if "initial_lr" in own:
            own["lr"] = own.pop("initial_lr")
        found.append(own)
    return found


def apply_changes(optimizer: Any, old: Settings, new: Settings, schedulers: Iterable[Any]) -> None:
    """Call it after the states were loaded. A schedule goes on, times the ratio of the rates."""
    for number, (group, before, after) in enumerate(zip(optimizer.param_groups, old, new)):
        changes = {name: value for name, value in after.items() if before.get(name) != value}
        if "lr" in changes and before.get("lr"):
            ratio = changes["lr"] / before["lr"]
            changes |= {name: group[name] * ratio for name in ("lr", "initial_lr") if name in group}
            for scheduler in schedulers:
                if _drives(scheduler, group):
                    scheduler.base_lrs[number] *= ratio
        group.update(changes)


def _drives(scheduler: Any, group: dict[str, Any]) -> bool:
    groups = scheduler.optimizer.param_groups if hasattr(scheduler, "base_lrs") else ()
    return any(each is group for each in groups)
