"""Finds NaNs and infinities before they reach a step or a save."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.model_state import is_running_statistic
from paramo.torch import private
from paramo.torch.messages import rejected_gradient, warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.tensor import foreach, sharded


def check_gradients(
    model: BoundModel, others: Mapping[str, Tensor] | None = None
) -> InvalidArgument | None:
    """Returns an error if a dense gradient or one of `others` is not finite."""
    grads = dict(others or {}) | {
        name: private.values_of(sharded.local_part(parameter.grad))
        for parameter, name in model.parts.names.items()
        if parameter.grad is not None
    }
    for name in _suspects(grads):
        if not grads[name].isfinite().all():
            return rejected_gradient(f"{name}: the gradient")
    return None


class SaveGuard:
    """Keeps a state that training has made non-finite from replacing a save.

    Masks and observers have infinite buffers, so only a NaN counts in buffers
    and extras. Tensors that the program starts with such values do not count,
    until a check finds them finite, as after `to_empty` and a load.
    """

    def __init__(
        self,
        model: BoundModel | None,
        optimizer: Optimizer,
        extras: Mapping[str, Any],
    ) -> None:
        self._model = model
        self._optimizer = optimizer
        self._extras = extras
        self._exempt = set(self._find())

    def error(self) -> FailedPrecondition | None:
        found = list(self._find())
        self._exempt.intersection_update(found)
        for name in found:
            if name not in self._exempt:
                return FailedPrecondition(
                    f"{name} holds a NaN or an infinity, so the model keeps "
                    "its last save",
                    action="save the model",
                    hint="start the program again, to continue from that save",
                )
        return None

    def allows(self) -> bool:
        """Warns if it does not."""
        if error := self.error():
            warn(error.message)
        return error is None

    def masks(self) -> list[str]:
        """Names the tensors that started with infinities and have no NaN."""
        tensors = self._model.parts.dense() if self._model else ()
        return [
            name
            for name, tensor in tensors
            if name in self._exempt and not tensor.isnan().any()
        ]

    def _find(self) -> Iterator[str]:
        if (model := self._model) is None:
            return
        strict = {}
        others = {}
        for name, tensor in model.parts.dense():
            if tensor not in model.parts.names:
                if not is_running_statistic(name):  # see statistics.py
                    others[name] = tensor
            elif tensor not in model.trained:
                strict[name] = tensor
                for key, x in self._optimizer.state.get(tensor, {}).items():
                    strict[f"{key} of {name}"] = x
        for key, extra in self._extras.items():
            for index, x in enumerate(private.tree_leaves(extra.state_dict())):
                others[f"value {index} of {key}"] = x
        tensors = {k: x for k, x in (strict | others).items() if _is_plain(x)}
        for name in _suspects(tensors):
            tensor = tensors[name]
            if (~tensor.isfinite() if name in strict else tensor.isnan()).any():
                yield name


def _is_plain(value: Any) -> bool:
    return (
        type(value) in (Tensor, nn.Parameter)
        and value.is_floating_point()
        and value.element_size() > 1
        and value.layout == torch.strided
        and not value.is_meta
    )


def _suspects(tensors: Mapping[str, Tensor]) -> list[str]:
    names = list(tensors)
    return [names[i] for i in foreach.may_be_infinite(list(tensors.values()))]
