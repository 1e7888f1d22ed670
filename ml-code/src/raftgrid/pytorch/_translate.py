"""Translates PyTorch's optimizers and schedulers into the settings of a job."""

from __future__ import annotations

from typing import Any, Dict, List, Mapping, Optional, Sequence, Tuple

import torch
from torch.optim import lr_scheduler

from ..optimizer import SGD, Adam, AdamW, Optimizer
from ..schedule import Cosine, Schedule, StepDecay

_UNSUPPORTED_SETTINGS = ("amsgrad", "dampening", "maximize")


def optimizer(original: Any) -> Tuple[Optional[Optimizer], List[Any]]:
    """Returns the job's optimizer, and the parameters for which it computes the same as `original`.
    A job has one setting, so it takes the one with the most values."""
    if type(original) not in (torch.optim.SGD, torch.optim.Adam, torch.optim.AdamW) or any(original.state.values()):
        return None, []
    found: Dict[Optimizer, List[Any]] = {}
    for group in original.param_groups:
        if (settings := _group(original, group)) is not None:
            found.setdefault(settings, []).extend(group["params"])
    return max(found.items(), key=lambda pair: count_values(pair[1]), default=(None, []))


def schedule(schedulers: Sequence[Any]) -> Optional[Schedule]:
    """Returns None if the job has no such schedule."""
    if len(schedulers) != 1:
        return None
    own = schedulers[0]
    if type(own) is lr_scheduler.StepLR:
        return StepDecay(own.step_size, own.gamma)
    # With `eta_min`, groups with different rates have different factors.
    if type(own) is lr_scheduler.CosineAnnealingLR and (not own.eta_min or len(set(own.base_lrs)) == 1):
        return Cosine(own.T_max, own.eta_min and own.eta_min / float(own.base_lrs[0]))
    return None


def count_values(parameters: Sequence[Any]) -> int:
    return sum(each.numel() for each in parameters if each.requires_grad)


def _group(original: Any, group: Mapping[str, Any]) -> Optional[Optimizer]:
    # A warm-up has lowered `lr` already.
    lr, decay = float(group.get("initial_lr", group["lr"])), group["weight_decay"]
    if not lr or any(group.get(name) for name in _UNSUPPORTED_SETTINGS):
        return None
    if isinstance(original, torch.optim.SGD):
        return SGD(lr, group["momentum"], group["nesterov"], decay)
    is_decoupled = isinstance(original, torch.optim.AdamW) or group.get("decoupled_weight_decay")
    beta1, beta2 = group["betas"]
    return (AdamW if is_decoupled else Adam)(lr, beta1, beta2, group["eps"], decay)
