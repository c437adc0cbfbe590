"""Allocates the dense tensors of a model that have no values yet."""

from __future__ import annotations

from collections.abc import Collection

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.table.initial.built import BuiltTensor, record_of


def built_tensors(model: nn.Module) -> list[BuiltTensor]:
    tensors = *model.parameters(), *model.buffers()
    return [x for x in tensors if isinstance(x, BuiltTensor)]


def allocate_built(model: nn.Module, tables: Collection[Tensor]) -> None:
    """Draws the values of the weights of `building` that are not tables."""
    for tensor in built_tensors(model):
        if tensor not in tables or record_of(tensor) is None:
            tensor.allocate()


def materialize(model: nn.Module, tables: Collection[Tensor]) -> list[Tensor]:
    """Allocates the meta tensors that are not tables, and returns them.

    Each keeps its identity, so optimizers stay valid. The caller loads the
    parameters. A module with buffers calls `reset_parameters`.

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
        needs_values = any(not isinstance(x, nn.Parameter) for x in own)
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
