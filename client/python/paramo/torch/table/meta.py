"""Prepares a model that was built on the meta device."""

from __future__ import annotations

import functools
from collections.abc import Collection
from typing import Any

import torch
from torch import Tensor, nn

from paramo import rules
from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.table.row_source import equivalent_initializer
from paramo.torch.tensor.virtual import written


def materialize(
    model: nn.Module, tables: Collection[Tensor], initialize: bool = True
) -> list[Tensor]:
    """Allocates the meta parameters that are not tables, and returns them.

    Each keeps its identity, so optimizers stay valid. As in TorchRec and FSDP,
    the module's `reset_parameters` gives the values.

    Raises:
        InvalidArgument: a module has no such method. The model is unchanged.
    """
    found = []
    for path, module in model.named_modules():
        own = [
            x
            for x in (
                *module.parameters(recurse=False),
                *module.buffers(recurse=False),
            )
            if x.is_meta and x not in tables
        ]
        reset = getattr(
            module,
            "reset_parameters",
            getattr(module, "_reset_parameters", None),
        )
        needs_values = any(
            initialize or not isinstance(x, nn.Parameter) for x in own
        )
        if needs_values and reset is None:
            raise invalid(
                f"{path or 'the model'} is on the meta device, is not a table, "
                "and has no reset_parameters method",
                "create it on a real device; only embeddings need to be meta",
            )
        found.append((own, reset if needs_values else None))
    for own, _ in found:
        for tensor in own:
            if tensor.is_meta:  # unless it is tied to an earlier one
                private.swap_impl(
                    tensor,
                    torch.zeros_like(
                        tensor, device="cpu", requires_grad=tensor.requires_grad
                    ),
                )
    # A parent such as MultiheadAttention overrides its children's values.
    for _, reset in reversed(found):
        if reset is not None:
            reset()
    return [tensor for own, _ in found for tensor in own]


def initializers(model: nn.Module) -> dict[nn.Module, Any]:
    """Returns the function that initializes each embedding that has its own.

    That is a subclass's `reset_parameters`, or an `init_fn` of TorchRec.
    """
    found: dict[nn.Module, Any] = {
        module: module.reset_parameters
        for module in model.modules()
        for base in (nn.Embedding, nn.EmbeddingBag)
        if isinstance(module, base)
        and type(module).reset_parameters is not base.reset_parameters
    }
    for module in model.modules():
        for configs, tables in (
            ("embedding_bag_configs", "embedding_bags"),
            ("embedding_configs", "embeddings"),
        ):
            if type(module).__module__.startswith("torchrec.") and all(
                hasattr(module, name) for name in (configs, tables)
            ):
                found |= {
                    getattr(module, tables)[config.name]: config.init_fn
                    for config in getattr(module, configs)()
                }
    return found


def as_initializer(function: Any, path: str) -> rules.Initializer:
    """Translates one of the `initializers`.

    Raises:
        InvalidArgument: the servers have no such initializer.
    """
    if isinstance(module := getattr(function, "__self__", None), nn.Module):
        writes = _Writes(module)
        with writes:
            function()
        if writes.initializer is not None:
            return writes.initializer
    partial = (
        function
        if isinstance(function, functools.partial)
        else functools.partial(function)
    )
    given = partial.keywords
    if partial.func is nn.init.zeros_:
        return rules.Zeros()
    if partial.func is nn.init.constant_:
        return rules.Constant(given["val"])
    if partial.func is nn.init.normal_ and not given.get("mean"):
        return rules.Normal(given.get("std", 1.0))
    if partial.func is nn.init.uniform_ and given.get("a", 0) == -given.get(
        "b", 1
    ):
        return rules.Uniform(given["b"])
    raise invalid(
        f"the servers cannot initialize {path} with {function}",
        'pass table_options={"init": paramo.Uniform(bound)}',
    )


class _Writes(private.TorchDispatchMode):
    """Finds the initializer that equals the writes to a meta embedding."""

    def __init__(self, module: Any) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._weight = module.weight
        self._padding_idx = module.padding_idx
        self.initializer: rules.Initializer | None = None

    def __torch_dispatch__(
        self, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        for target in written(func, args, kwargs or {}):
            if torch.is_tensor(target) and target.is_meta:
                self._note(target, equivalent_initializer(func, args))
        return func(*args, **(kwargs or {}))

    def _note(self, target: Tensor, value: rules.Initializer | None) -> None:
        dim = self._weight.shape[1]
        if target.shape == self._weight.shape:
            self.initializer = value
        elif (
            value != rules.Constant(0)
            or target.numel() != dim
            or target.storage_offset() / dim != self._padding_idx
        ):
            self.initializer = None
