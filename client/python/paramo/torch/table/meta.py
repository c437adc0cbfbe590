"""Prepares a model that was built on the meta device."""

from __future__ import annotations

from collections.abc import Collection

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import invalid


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
