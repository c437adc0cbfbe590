"""Turns the optimizer classes of `torchrec.optim` into working optimizers.

Those classes are placeholders, which only keep their arguments for FBGEMM.
"""

from __future__ import annotations

from typing import Any

from torch import optim

from paramo.torch.messages import invalid

_MODULE = "torchrec.optim.optimizers"
_ROWWISE_ADAM = "PartialRowWiseAdam"
_ADAM = {
    "lr": 0.01,
    "beta1": 0.9,
    "beta2": 0.999,
    "eps": 1e-8,
    "weight_decay": 0.0,
}
# The options of each class, with FBGEMM's defaults.
_OPTIONS: dict[str, dict[str, float]] = {
    "SGD": {"lr": 0.01},
    "Adagrad": {"lr": 0.01, "eps": 1e-8},
    "Adam": _ADAM,
    _ROWWISE_ADAM: _ADAM,
}


def is_partial_rowwise_adam(kind: type) -> bool:
    return (kind.__module__, kind.__name__) == (_MODULE, _ROWWISE_ADAM)


def complete(optimizer: Any) -> Any:
    """Initializes a placeholder in place, and returns any optimizer.

    A placeholder becomes the class of `torch.optim` that has FBGEMM's rule.

    Raises:
        InvalidArgument: the servers lack its rule or one of its options.
    """
    kind = type(optimizer)
    if kind.__module__ != _MODULE or hasattr(optimizer, "param_groups"):
        return optimizer
    options = _options(name := kind.__name__, dict(optimizer._kwargs))
    if name == _ROWWISE_ADAM:
        optim.Optimizer.__init__(optimizer, optimizer._params, options)
        return optimizer
    if name == "Adam":
        options["betas"] = options.pop("beta1"), options.pop("beta2")
        name = "AdamW" if options["weight_decay"] else name
    optimizer.__class__ = getattr(optim, name)
    optimizer.__init__(optimizer._params, **options)
    return optimizer


def _options(name: str, given: dict[str, Any]) -> dict[str, Any]:
    if (defaults := _OPTIONS.get(name)) is None:
        raise invalid(
            f"the servers have no rule for TorchRec's {name}",
            f"use {', '.join(_OPTIONS)} or RowWiseAdagrad of torchrec.optim, "
            "or a class of torch.optim",
        )
    if "learning_rate" in given:
        given.setdefault("lr", given.pop("learning_rate"))
    if "betas" in given and "beta1" in defaults:
        given["beta1"], given["beta2"] = given.pop("betas")
    if given.get("gradient_clipping") is False:
        given.pop("max_gradient", None)
    # An option that is zero or false turns off what the rule lacks.
    if unknown := [k for k, x in given.items() if x and k not in defaults]:
        raise invalid(
            f"the rule for {name} has no {min(unknown)}=",
            f"pass only {', '.join(defaults)}, or use a class of torch.optim",
        )
    return {key: given.get(key, value) for key, value in defaults.items()}
