"""Translates PyTorch's optimizers and schedulers into the settings of a job."""

from __future__ import annotations

from typing import Any, Mapping, Optional, Sequence

import torch
from torch.optim import lr_scheduler

from ..errors import RaftgridError
from ..optimizer import SGD, Adam, AdamW, Optimizer
from ..schedule import Cosine, Schedule, StepDecay

HINT = "pass schedule=raftgrid.schedule.Cosine(...) or another one, or use DiLoCo"
_UNSUPPORTED_SETTINGS = ("amsgrad", "dampening", "maximize")


def optimizer(original: Any) -> Optimizer:
    """Raises RaftgridError if the job would compute something else."""
    if type(original) not in (torch.optim.SGD, torch.optim.Adam, torch.optim.AdamW):
        raise _refusal(f"it has SGD, Adam and AdamW, but not {type(original).__name__}")
    if any(original.state.values()):
        raise _refusal("it starts without state, but this optimizer has made steps")
    groups = {_group(original, group) for group in original.param_groups if group["params"]}
    if len(groups) > 1:
        found = " and ".join(sorted(map(repr, groups)))
        raise _refusal(f"it has the same settings for all parameters, but the groups have {found}")
    return groups.pop()


def schedule(original: Any, schedulers: Sequence[Any]) -> Optional[Schedule]:
    """Returns None for a constant rate. Raises RaftgridError if the job has no such schedule."""
    if not schedulers:
        if "initial_lr" in original.param_groups[0]:
            raise RaftgridError("the optimizer has a scheduler that raftgrid doesn't know: pass keep=[scheduler]")
        return None
    first = schedulers[0]
    if len(schedulers) == 1 and type(first) is lr_scheduler.StepLR:
        return StepDecay(first.step_size, first.gamma)
    if len(schedulers) == 1 and type(first) is lr_scheduler.CosineAnnealingLR:
        return Cosine(first.T_max, first.eta_min / float(first.base_lrs[0]))
    names = " with ".join(type(each).__name__ for each in schedulers)
    raise RaftgridError(f"the job can follow StepLR and CosineAnnealingLR, but not {names}: {HINT}")


def _group(original: Any, group: Mapping[str, Any]) -> Optimizer:
    for name in _UNSUPPORTED_SETTINGS:
        if group.get(name):
            raise _refusal(f"it doesn't have the setting {name}")
    # A warm-up has lowered `lr` already.
    lr, decay = float(group.get("initial_lr", group["lr"])), group["weight_decay"]
    if isinstance(original, torch.optim.SGD):
        return SGD(lr, group["momentum"], group["nesterov"], decay)
    is_decoupled = isinstance(original, torch.optim.AdamW) or group.get("decoupled_weight_decay")
    return (AdamW if is_decoupled else Adam)(lr, *group["betas"], group["eps"], decay)


def _refusal(reason: str) -> RaftgridError:
    return RaftgridError(f"the job can't run this optimizer: {reason}; change that, or use DiLoCo, which takes any")
