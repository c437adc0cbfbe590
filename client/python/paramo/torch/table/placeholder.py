"""Gives TorchRec's `PartialRowWiseAdam` the attributes of an optimizer.

That class is a placeholder, which only keeps its arguments for FBGEMM.
"""

from __future__ import annotations

from typing import Any

from torch.optim import Optimizer

from paramo.torch.messages import invalid

_CLASS = ("torchrec.optim.optimizers", "PartialRowWiseAdam")
_FBGEMM_DEFAULTS = {
    "lr": 0.01,
    "beta1": 0.9,
    "beta2": 0.999,
    "eps": 1e-8,
    "weight_decay": 0.0,
}


def is_partial_rowwise_adam(kind: type) -> bool:
    return (kind.__module__, kind.__name__) == _CLASS


def complete(optimizer: Any) -> Any:
    """Initializes a placeholder in place, and returns any optimizer.

    Raises:
        InvalidArgument: it has an option of FBGEMM that the rule lacks.
    """
    if is_partial_rowwise_adam(type(optimizer)) and not hasattr(
        optimizer, "param_groups"
    ):
        options = dict(optimizer._kwargs)
        if "learning_rate" in options:
            options.setdefault("lr", options.pop("learning_rate"))
        if unknown := options.keys() - _FBGEMM_DEFAULTS.keys():
            raise invalid(
                f"the rule for PartialRowWiseAdam has no {min(unknown)}=",
                f"pass only {', '.join(_FBGEMM_DEFAULTS)}",
            )
        defaults = _FBGEMM_DEFAULTS | options
        Optimizer.__init__(optimizer, optimizer._params, defaults)
    return optimizer
