"""Reads the parameter groups of PyTorch's optimizers as the settings of a job."""

from __future__ import annotations

from typing import Any, Dict, Mapping

import torch

from .._tensors.hyperparameters import TensorSettings
from ..errors import RaftgridError
from ..optimizer import SGD, Adam, AdamW, Optimizer

_UNSUPPORTED_SETTINGS = ("amsgrad", "dampening", "maximize")


def algorithm(optimizer: Any) -> Optimizer:
    """Returns the job's optimizer. Its settings have no effect, because each step brings its own.
    Raises RaftgridError if the job can't compute the same as `optimizer`."""
    groups = optimizer.param_groups
    kind = type(optimizer)
    if kind not in (torch.optim.SGD, torch.optim.Adam, torch.optim.AdamW):
        raise _refusal(
            f"has SGD, Adam and AdamW of torch.optim, but not {kind.__module__}.{kind.__name__}"
        )
    if name := next(
        (name for group in groups for name in _UNSUPPORTED_SETTINGS if group.get(name)), None
    ):
        raise _refusal(f"doesn't have the optimizer's setting {name}")
    if any(optimizer.state.values()):
        raise _refusal("can't begin with the state of an optimizer that has trained")
    if kind is torch.optim.SGD:
        return SGD(momentum=0.9) if any(group["momentum"] for group in groups) else SGD()
    decoupled = {
        kind is torch.optim.AdamW or bool(group.get("decoupled_weight_decay")) for group in groups
    }
    if len(decoupled) > 1:
        raise _refusal("needs the same decoupled_weight_decay in all groups")
    return AdamW() if True in decoupled else Adam()


def settings(
    optimizer: Any, of_job: Optimizer, clip_norms: Mapping[Any, float]
) -> Dict[Any, TensorSettings]:
    """Returns the current settings of each parameter. Raises RaftgridError."""
    found = {}
    for group in optimizer.param_groups:
        row = TensorSettings(float(group["lr"]), float(group["weight_decay"]))
        if not isinstance(of_job, SGD):
            row = row._replace(
                beta1=float(group["betas"][0]),
                beta2=float(group["betas"][1]),
                eps=float(group["eps"]),
            )
        elif group["momentum"] and not of_job.momentum:
            raise _refusal("needs a momentum above 0 from the start, or never")
        else:
            row = row._replace(beta1=float(group["momentum"]), nesterov=float(group["nesterov"]))
        found.update(
            {each: row._replace(clip_norm=clip_norms.get(each, 0.0)) for each in group["params"]}
        )
    return found


def _refusal(why: str) -> RaftgridError:
    return RaftgridError(
        f"DataParallel {why}: change the optimizer, or use raftgrid.DiLoCo, which takes any"
    )
